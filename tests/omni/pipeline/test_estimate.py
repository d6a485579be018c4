"""The estimate at the start of a run, and the preliminary tracks."""

import json
from pathlib import Path

import numpy as np
import pytest
from footage import pan

import omni
from omni.config import load_config
from omni.geometry.region import Region
from omni.pipeline.estimate import estimate_run

RESULTS = Path(__file__).parents[3] / "benchmarks" / "results"
FULL_HD = Region((1080, 1920), (0, 0), (1080, 1920), (256, 455))
OPTIMIZE = "flow", "preliminary", "objects", "fit", "export", "previews"


def make_video(num_frames, height, width):
    return pan(num_frames)[:, :height, :width, None].repeat(3, -1).astype(np.uint8)


@pytest.fixture
def estimate(monkeypatch):
    monkeypatch.setattr("omni.pipeline.estimate.available_memory", lambda: 1 << 40)

    def estimate(num_frames, preset="cpu", work=OPTIMIZE, cores=2):
        config = load_config(preset, [f"threads={cores}", "device=cpu"])
        return estimate_run(config, num_frames, FULL_HD, work)

    return estimate


def test_estimate_agrees_with_a_recorded_run(estimate):
    recorded = json.loads((RESULTS / "large_video.json").read_text(encoding="utf-8"))
    (measured,), seconds = recorded["results"], recorded["stage_seconds"]
    whole = estimate(240)
    assert whole.seconds == pytest.approx(measured["seconds"], rel=0.25)
    assert whole.disk == pytest.approx(measured["disk_mb"] * 2**20, rel=0.25)
    assert whole.memory == pytest.approx(measured["peak_memory_mb"] * 2**20, rel=0.35)
    for work, expected in {
        ("flow", "preliminary", "objects"): seconds["preprocess"] + seconds["preliminary"],
        ("fit",): seconds["long_tracks"] + seconds["fit"],
        ("export", "previews"): seconds["export"] + seconds["quality"] + seconds["visualize"],
    }.items():
        assert estimate(240, work=work).seconds == pytest.approx(expected, rel=0.35), work


@pytest.mark.parametrize("preset", ["draft", "cpu", "default"])  # the others pair all frames
def test_a_long_video_needs_more_time_but_no_more_memory(estimate, preset):
    short, long = estimate(2000, preset), estimate(20000, preset)
    assert 7 < long.seconds / short.seconds < 10.5 and 7 < long.disk / short.disk < 10.5
    assert long.memory == pytest.approx(short.memory, rel=0.1)


def test_more_cores_save_time_less_than_in_proportion_and_need_more_memory(estimate):
    one, two, eight = (estimate(1000, cores=cores) for cores in (1, 2, 8))
    assert 1.4 < one.seconds / two.seconds < 2 and 3 < one.seconds / eight.seconds < 8
    assert one.memory < two.memory < eight.memory and one.disk == eight.disk


def test_cores_speed_up_the_training_only_if_there_is_a_window_for_each(estimate):
    def measure_speedup(num_frames):
        one, two = (estimate(num_frames, work=["fit"], cores=cores) for cores in (1, 2))
        return one.phases[-1]["warm start"] / two.phases[-1]["warm start"]

    assert measure_speedup(100) == 1 and 1.4 < measure_speedup(200) < 2


def test_the_papers_settings_on_a_cpu_are_announced_to_take_hours(estimate):
    assert estimate(50, "omnimotion").seconds > 10 * 3600 > 100 * estimate(50, "draft").seconds


def test_disk_space_of_the_flow_is_that_of_its_files(tmp_path):
    video = make_video(6, 64, 96)
    run = omni.track(video, tmp_path, "draft", ["data.resolution=0"], previews=False)
    stored = sum(path.stat().st_size for path in run.store.folder.glob("*.npy"))
    estimate = estimate_run(run.config, len(video), run.store.region, ["flow"])
    assert estimate.disk == pytest.approx(stored, rel=0.01)


def test_flow_threads_are_limited_by_memory(tmp_path, monkeypatch, caplog):
    monkeypatch.setattr("omni.preprocess.job.available_memory", lambda: 0)
    video, settings = make_video(2, 32, 48), ["data.resolution=0", "flow.workers=2"]
    omni.track(video, tmp_path, "draft", settings, previews=False)
    assert "flow threads: using 1" in caplog.text


def test_preliminary_tracks_precede_the_objects_and_are_removed(tmp_path, monkeypatch):
    video = np.stack([np.roll(make_video(1, 32, 48)[0], t, 1) for t in range(3)])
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
