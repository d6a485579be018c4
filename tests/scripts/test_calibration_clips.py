"""Generation of training clips: resuming, and agreement of the ground truth with the video."""

import json
import runpy
import subprocess
import sys
from pathlib import Path

import numpy as np
import pytest

from omni.io.video.source import open_video

SCRIPTS = Path(__file__).resolve().parents[2] / "scripts"

CODE = """
import argparse, sys
from pathlib import Path
sys.path.insert(0, sys.argv[1])
from calibration_clips import Recipe, make_clips
if __name__ == "__main__":
    settings = ["optim.warm_start_steps=4", "optim.steps=4", *sys.argv[4:]]
    options = argparse.Namespace(work=Path(sys.argv[2]), workers=2, set=settings)
    recipes = [Recipe("blocks", 5, 4), Recipe("blocks", 6, 4, degraded=False)]
    make_clips(recipes[: int(sys.argv[3])], options)
"""


@pytest.mark.slow
def test_clips_are_cached_and_match_their_ground_truth(tmp_path):
    script, work = tmp_path / "make.py", tmp_path / "work"
    script.write_text(CODE)

    def make(count, *settings):
        command = [sys.executable, script, SCRIPTS, work, str(count), *settings]
        return subprocess.run(command, capture_output=True, text=True, check=False)

    assert make(1).returncode == 0
    manifest = json.loads((work / "manifest.json").read_text())
    (name,) = manifest["clips"]
    assert name == "blocks-4-1-5-film-dis" and manifest["settings"]["optim"]["steps"] == 4
    assert not (work / name / "run" / "checkpoint.safetensors").exists()
    modified = (work / name / "run" / "report.json").stat().st_mtime_ns
    assert make(2).returncode == 0
    assert (work / name / "run" / "report.json").stat().st_mtime_ns == modified
    assert len(json.loads((work / "manifest.json").read_text())["clips"]) == 2
    refused = make(2, "optim.steps=5")
    assert "other settings" in refused.stderr
    # In the encoded video, a visible point keeps the color of its query.
    with pytest.MonkeyPatch.context() as patch:
        patch.syspath_prepend(str(SCRIPTS))
        read_truth = runpy.run_path(str(SCRIPTS / "calibration_clips.py"))["read_truth"]
    queries, tracks, visible = read_truth(work / name)
    video = np.stack(list(open_video(work / name / "clip.mp4"))).astype(float)
    assert (tracks[visible] < video.shape[2:0:-1]).all()

    def colors(t, xy):
        column, row = xy.astype(int).T
        return video[t, row, column]

    chosen = (queries[:, 0] == 0) & visible[:, 3]
    tracked_error, static_error = (
        np.abs(colors(3, xy[chosen]) - colors(0, queries[chosen][:, :0:-1])).mean()
        for xy in (tracks[:, 3], queries[:, :0:-1])
    )
    assert tracked_error < static_error
