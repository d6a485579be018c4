"""The estimate at the start of a run, and the preliminary tracks."""

from dataclasses import replace

import numpy as np
import pytest

import omni
from omni.config import load_config, presets
from omni.pipeline.estimate import SECONDS, Outputs, estimate_run
from omni.preprocess.cost import Workload
from scripts.synthetic.clip import make_clip

STAGES = dict.fromkeys(("frames", "descriptors", "flow", "evidence", "objects", "cutouts"), 1.0)
SIZE = 1080, 1920


@pytest.fixture
def estimate(tmp_path, monkeypatch):
    monkeypatch.setattr("omni.pipeline.estimate._time_cpu", lambda: SECONDS["speed test"])
    monkeypatch.setattr("omni.pipeline.estimate.available_memory", lambda: 1 << 40)

    def estimate(count, preset="cpu", cores=1, **changes):
        run = omni.Run(tmp_path, load_config(preset, [f"threads={cores}", "device=cpu"]))
        size = 256, 455
        work = Workload(STAGES, count, 6 * count, SIZE, size, size, "dis", cores, "cpu", count)
        return estimate_run(run, replace(work, **changes), SIZE, Outputs(previews=True, fit=True))

    return estimate


@pytest.mark.parametrize("preset", presets())
def test_time_and_disk_grow_linearly_and_memory_does_not(estimate, preset):
    short, long = estimate(2000, preset), estimate(20000, preset)
    assert 7 < long.seconds / short.seconds < 10.5 and 7 < long.disk / short.disk < 10.5
    assert long.memory == pytest.approx(short.memory, rel=0.1)


def test_cores_finished_work_and_guesses_are_considered(estimate):
    whole = estimate(240)
    assert 1.4 < whole.seconds / estimate(240, cores=2).seconds < 2
    resumed = estimate(240, pending={"flow": 0.25}).to_json()["steps"]
    assert "objects" not in resumed
    assert resumed["flow"] == pytest.approx(whole.to_json()["steps"]["flow"] / 4, abs=0.1)
    raft = estimate(240, provider="raft-large-0-12updates-256px")
    assert raft.seconds > whole.seconds and "guess" in str(raft) and "guess" not in str(whole)


def test_preliminary_tracks_precede_the_objects_and_are_removed(tmp_path, monkeypatch):
    video = np.stack([np.roll(make_clip("demo", 2, (32, 48)).video[0], t, 1) for t in range(3)])
    settings = ["data.resolution=0", "descriptors.provider=none", "objects.cutouts=0"]
    masks, queries = np.zeros(video.shape[:3], np.uint8), np.array([[1, 16.5, 20.5]])
    masks[:, :4, :4] = 1
    arguments = video, tmp_path / "run", "draft", [*settings, "objects.provider=auto"], masks

    def interrupt(*_):
        raise KeyboardInterrupt

    with monkeypatch.context() as patch, pytest.raises(KeyboardInterrupt):
        patch.setattr("omni.preprocess.stages.write_object_labels", interrupt)
        omni.track(*arguments, queries)
    (path,) = (tmp_path / "run").glob("*.npz")
    assert path.name == "preliminary.npz"
    expected = [[19.5, 16.5], [20.5, 16.5], [21.5, 16.5]]
    np.testing.assert_allclose(omni.Tracks.load(path).tracks[0], expected, atol=0.5)
    run = omni.track(*arguments, queries)
    assert not path.exists() and run.paths.chains.exists()
    assert "flow" not in run.report["estimate"]["steps"], "it was finished before"
