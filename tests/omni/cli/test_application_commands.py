"""An application needs only its own two files, and a mistake in them gets one message."""

import sys
import textwrap
from pathlib import Path

import numpy as np
import pytest
from commands import run_cli

from omni import OmniError, apps
from omni.apps.shared.options import EncodingOptions, OutputVideo, RunOrVideo
from omni.command import public_command
from omni.options import Device, MovedVideo, Names, Objects, QueryOptions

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


@public_command
def echo(
    run: RunOrVideo,
    /,
    out: OutputVideo,
    *,
    queries: QueryOptions,
    encoding: EncodingOptions,
    objects: Objects = (),
    names: Names = (),
    video: MovedVideo = None,
    device: Device = None,
):
    return locals()


def test_python_passes_plain_values_for_the_options_of_groups():
    received = echo("clip", "a.mp4", crf=np.int64(3), queries=[[0, 1, 2]], objects=[(0, 4, 5)])
    assert (received["run"], received["out"]) == (Path("clip"), Path("a.mp4"))
    assert received["encoding"] == EncodingOptions(crf=3)
    assert received["queries"].select().tolist() == [[0, 1, 2]]
    assert received["objects"] == [[0, 4, 5]]


def test_an_open_run_supplies_its_folder_video_and_device(plate_run):
    received = echo(plate_run, "a.mp4")
    assert received["run"] == plate_run.folder
    assert (received["video"], received["device"]) == (plate_run.video.path, str(plate_run.device))


def test_invalid_python_arguments_are_named():
    for name, value in {"codec": "gif", "crf": 1.5, "names": "hip", "queries": [[0], []]}.items():
        with pytest.raises(OmniError, match=f"^{name} must"):
            echo("clip", "a.mp4", **{name: value})
    with pytest.raises(TypeError, match="quality"):
        echo("clip", "a.mp4", quality=3)
    with pytest.raises(TypeError, match="positional"):
        echo("clip", "a.mp4", "points.csv")
