"""An application needs only its own two files, and a mistake in them gets one message."""

import sys
import textwrap

import pytest
from commands import run_cli

from omni import apps

TOY = '''
    from __future__ import annotations

    from pathlib import Path

    from omni.apps.shared.options import EncodingOptions, RunOrVideo

    def greet(run: RunOrVideo, /, encoding: EncodingOptions, logo: Path | None = None, times=1):
        """Greet a run.

        Args:
            logo: Image
                to show.
        """
        print(run, encoding.crf, logo, times + 1)

    COMMANDS = {"Toys": [greet]}
'''


@pytest.fixture
def toy(tmp_path, monkeypatch):
    """Return the folder of a new application, which has an `__init__.py` only."""
    monkeypatch.setattr(apps, "__path__", [*apps.__path__, str(tmp_path)])
    (folder := tmp_path / "toy_for_test").mkdir()
    (folder / "__init__.py").touch()
    yield folder
    vars(apps).pop(folder.name, None)
    for name in (f"omni.apps.{folder.name}", f"omni.apps.{folder.name}.command"):
        sys.modules.pop(name, None)


def test_new_application_is_listed_described_and_called(toy, capsys):
    (toy / "command.py").write_text(textwrap.dedent(TOY))
    assert run_cli("--help") == 0
    assert "Toys: greet Greet a run." in " ".join(capsys.readouterr().out.split())
    assert run_cli("greet", "--help") == 0
    text = " ".join(capsys.readouterr().out.split())
    assert "--logo PATH Image to show." in text and "--crf N Compression level" in text
    assert run_cli("greet", "clip.mp4", "--crf", "3", "--times", "4") == 0
    assert capsys.readouterr().out == "clip.mp4 3 None 5\n"


@pytest.mark.parametrize(
    ("source", "fact"),
    [
        (None, "missing"),
        ("", "COMMANDS"),
        ("COMMANDS = [print]", "COMMANDS"),
        ("def greet(): ...\nCOMMANDS = {'Toys': greet}", "COMMANDS"),
        ("COMMANDS = {'Toys': ['greet']}", "COMMANDS"),
        ("def export(): ...\nCOMMANDS = {'Toys': [export]}", "omni export"),
        ("def paint(): ...\nCOMMANDS = {'Toys': [paint]}", "omni paint"),
    ],
)
def test_invalid_application_is_reported(toy, capsys, source, fact):
    if source is not None:
        (toy / "command.py").write_text(source)
    assert run_cli("--help") == 2
    (line,) = capsys.readouterr().err.splitlines()
    assert toy.name in line and fact in line
