"""The files in which benchmarks record their results."""

import json
import subprocess

import omni
from benchmarks.record import code_revision, write_record


def test_the_command_keeps_its_settings_but_not_the_folders_of_this_machine(tmp_path, monkeypatch):
    portable = ["davis/dog", "--set", "data.fps=30000/1001"]
    local = [str(tmp_path / "clip.mp4"), "../home/data", f"--set=flow.weights={tmp_path}/raft.pth"]
    monkeypatch.setattr("sys.argv", ["speed.py", *portable, *local])
    write_record(tmp_path / "speed.json", [{"seconds": 1}])
    record = json.loads((tmp_path / "speed.json").read_text(encoding="utf-8"))
    assert record["command"] == [*portable, "clip.mp4", "data", "--set=flow.weights=raft.pth"]


def test_the_revision_ignores_an_enclosing_repository(tmp_path, monkeypatch):
    git = ["git", "-C", str(tmp_path), "-c", "user.name=a", "-c", "user.email=a@example.org"]
    for command in ("init", "commit --allow-empty -m first", "tag -a mine -m mine"):
        subprocess.run([*git, *command.split()], check=True, capture_output=True)
    (tmp_path / "unpacked").mkdir()
    for folder, expected in ((tmp_path / "unpacked", omni.__version__), (tmp_path, "mine")):
        monkeypatch.setattr("benchmarks.record.REPO", folder)
        assert code_revision() == expected
