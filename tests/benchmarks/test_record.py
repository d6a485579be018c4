"""The files in which benchmarks record their results."""

import json

from benchmarks.record import write_record


def test_the_command_keeps_its_settings_but_not_the_folders_of_this_machine(tmp_path, monkeypatch):
    portable = ["davis/dog", "--set", "data.fps=30000/1001"]
    local = [str(tmp_path / "clip.mp4"), "../home/data", f"--set=flow.weights={tmp_path}/raft.pth"]
    monkeypatch.setattr("sys.argv", ["speed.py", *portable, *local])
    write_record(tmp_path / "speed.json", [{"seconds": 1}])
    record = json.loads((tmp_path / "speed.json").read_text(encoding="utf-8"))
    assert record["command"] == [*portable, "clip.mp4", "data", "--set=flow.weights=raft.pth"]
