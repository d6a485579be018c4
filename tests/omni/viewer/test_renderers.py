"""Renderers are loaded from entry points. `test_app` covers the installed ones."""

from importlib.metadata import EntryPoint, EntryPoints

import pytest

from omni import OmniError
from omni.viewer import renderers


@pytest.mark.parametrize(
    ("name", "target", "fact"),
    [
        ("paint", "omni:load", "entry point"),
        ("mask", "absent_module:Renderer", "absent_module"),
        ("mask", "omni:AbsentRenderer", "AbsentRenderer"),
    ],
)
def test_a_missing_renderer_is_named(monkeypatch, name, target, fact):
    plugins = EntryPoints([EntryPoint(name, target, renderers.ENTRY_POINT_GROUP)])
    monkeypatch.setattr(renderers, "entry_points", lambda group: plugins)
    with pytest.raises(OmniError, match=f"mask.*{fact}"):
        renderers.load_renderer("mask", print)
