"""The long tracks stage: its files, resuming, and the stages that read it."""

import shutil
import time

import numpy as np
import pytest
from sliding_square import make_video

import omni
from omni.errors import DamagedError, OmniError
from omni.pipeline.outputs.quality import assess_quality
from omni.pipeline.stages import correspondences
from omni.pipeline.stages.fitting import fit_field
from omni.runtime import processes

SETTINGS = """model.window=4 optim.steps=1 optim.warm_start_steps=0 sampling.num_tracks=40
sampling.tracker=chains device=cpu threads=1 output.render_frames=1 output.render_side=16""".split()
FILES = ["0000.npz", "0001.npz"]


def open_run(folder, *settings):
    return omni.Run(folder, omni.load_config("default", [*SETTINGS, *settings]))


def read_files(run):
    return {path.name: dict(np.load(path)) for path in run.paths.long_tracks.iterdir()}


def compute_long_tracks(run):
    return correspondences.compute_long_tracks(run.store, run.config)


@pytest.fixture(scope="module")
def finished(write_store, tmp_path_factory):
    """A run with the long tracks of the frames 0-3 and 2-5."""
    run = open_run(write_store(tmp_path_factory.mktemp("run"), *make_video(6)).run)
    assert run.long_tracks.list_missing() == [0, 1]
    compute_long_tracks(run)
    return run


@pytest.fixture
def run(finished, tmp_path):
    return open_run(shutil.copytree(finished.folder, tmp_path / "run"))


@pytest.fixture
def tracked(monkeypatch):
    """Record the windows that this process tracks."""
    spans, track = [], correspondences.track_samples
    monkeypatch.setattr(
        correspondences, "track_samples", lambda *args: spans.append(args[0].span) or track(*args)
    )
    return spans


def test_files_and_report_describe_each_window(finished):
    files, record = read_files(finished), finished.report["stages"]["long_tracks"]
    assert not finished.long_tracks.list_missing() and sorted(files) == FILES
    assert record["windows"] == [[0, 3], [2, 5]]
    assert files[FILES[1]]["times"].tolist() == [2, 3, 4, 5]
    assert files[FILES[1]]["tracks"].shape == (40, 4, 2)


def test_linked_folder_of_other_files_is_refused(run, tmp_path):
    (other := tmp_path / "other").mkdir()
    for name in ("0000.npz", "0007.npz"):
        (other / name).write_text("precious")
    shutil.rmtree(run.paths.long_tracks)
    try:
        run.paths.long_tracks.symlink_to(other)
    except OSError:
        pytest.skip("needs symbolic links")
    with pytest.raises(OmniError, match="long_tracks"):
        compute_long_tracks(run)
    assert [path.read_text() for path in other.iterdir()] == ["precious"] * 2


CRAFTED = {
    "empty": lambda data: {name: data[name][:0] for name in ("tracks", "sigma", "confidence")},
    "other shape": lambda data: {"tracks": data["tracks"][:, :3]},
    "scalar": lambda data: {"tracks": np.float32(1)},
    "other window": lambda data: {"times": data["times"] - 2},
    "not finite": lambda data: {"tracks": data["tracks"] * np.nan},
    "huge": lambda data: {"tracks": data["tracks"] * 1e30},
    "zero sigma": lambda data: {"sigma": data["sigma"] * 0},
    "never visible": lambda data: {"confidence": data["confidence"] * 0},
    "big-endian": lambda data: {"sigma": data["sigma"].astype(">f4")},
}


@pytest.mark.parametrize("damage", [*CRAFTED, "truncated", "missing"])
def test_only_a_damaged_window_is_tracked_again(run, finished, tracked, damage):
    path, expected = run.paths.long_tracks / FILES[1], read_files(finished)
    if damage in CRAFTED:
        np.savez(path, **expected[FILES[1]] | CRAFTED[damage](expected[FILES[1]]))
    else:
        path.write_bytes(path.read_bytes()[:-99]) if damage == "truncated" else path.unlink()
    assert run.long_tracks.list_missing() == [1]
    compute_long_tracks(run)
    assert tracked == [range(2, 6)]
    np.testing.assert_equal(read_files(run), expected)


def test_only_settings_of_the_tracks_outdate_them(run):
    same = open_run(run.folder, "optim.steps=9", "sampling.held_out=0.2")
    assert not same.long_tracks.list_missing()
    for setting in ("seed=1", "sampling.num_tracks=50", "sampling.tracker=full", "model.window=7"):
        changed = open_run(run.folder, setting)
        assert 0 in changed.long_tracks.list_missing(), setting
    compute_long_tracks(changed)
    assert list(read_files(run)) == FILES[:1]


def test_diverged_positions_have_no_confidence(run, monkeypatch):
    def track(store, frames, xy, *_):
        positions = np.repeat(xy[:, None], store.num_frames, 1)
        positions[:, -1] = np.nan
        return positions, *np.ones((2, *positions.shape[:2]))

    monkeypatch.setattr("omni.correspondences.supervision.track_chains", track)
    compute_long_tracks(run := open_run(run.folder, "seed=1"))
    tracks = run.long_tracks.read(0)
    assert tracks.confidence[:, :-1].all() and not tracks.confidence[:, -1].any()


@pytest.mark.slow
def test_other_stages_only_read_the_tracks_and_a_fit_computes_missing_ones(run, tracked):
    shutil.rmtree(run.paths.long_tracks)
    with pytest.raises(DamagedError, match="0000.npz"):
        fit_field(run.store, run.config, run.long_tracks)
    omni.fit(run)
    assert len(tracked) == 2 and assess_quality(run).overall > 0.5
    shutil.rmtree(run.paths.long_tracks)
    run.reload()
    omni.visualize(run)
    checkpoint = run.paths.checkpoint.read_bytes()
    omni.fit(run)
    assert len(tracked) == 4 and run.paths.checkpoint.read_bytes() == checkpoint


@pytest.mark.slow
def test_one_worker_process_serves_both_stages_with_the_same_tracks(run, finished, monkeypatch):
    track, used, send = correspondences.track_samples, [], processes._Worker.run

    def wait_for_worker(*args):
        """Keep this process busy until the worker has saved the other window."""
        deadline = time.monotonic() + 300
        while not any(run.paths.long_tracks.glob("0*.npz")):
            assert time.monotonic() < deadline
            time.sleep(0.1)
        return track(*args)

    shutil.rmtree(run.paths.long_tracks)
    monkeypatch.setattr(correspondences, "track_samples", wait_for_worker)
    monkeypatch.setattr(processes._Worker, "run", lambda *a: used.append(a[0].pool) or send(*a))
    monkeypatch.setattr("omni.pipeline.stages.workers._count_jobs", lambda *_: 2)
    omni.fit(open_run(run.folder, "threads=2"))
    assert len(used) == 2 and used[0] is used[1]
    np.testing.assert_equal(read_files(run), read_files(finished))
