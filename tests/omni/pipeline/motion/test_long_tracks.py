"""The long tracks stage: its files, resuming, and the stages that read it."""

import shutil

import numpy as np
import pytest
from fits import fit_store
from locks import lock_in_other_process
from sliding_square import make_video

import omni
from omni.correspondences.flow.chain_tracks import track_chains
from omni.errors import BusyError, DamagedError, OmniError
from omni.pipeline.motion import correspondences
from omni.pipeline.motion.fitting import fit_field
from omni.pipeline.outputs.quality import assess_quality
from omni.storage.settings import save_settings

SETTINGS = """model.window=4 optim.steps=1 optim.warm_start_steps=0
sampling.num_tracks=40 sampling.tracker=chains device=cpu threads=1
output.render_frames=1 output.render_side=16""".split()
FILES = ["0000.npz", "0001.npz", "0002.npz"]


def open_run(folder, *settings):
    return omni.Run(folder, omni.load_config("default", [*SETTINGS, *settings]))


def read_files(run):
    return {path.name: dict(np.load(path)) for path in run.paths.long_tracks.iterdir()}


def locate(run):
    return correspondences.locate_long_tracks(run.store, run.config)


def compute_long_tracks(run):
    return correspondences.compute_long_tracks(run.store, run.config)


@pytest.fixture(scope="module")
def finished(write_store, tmp_path_factory):
    """A run with the long tracks of the frames 0-2 and 3-5, and then 0-2 backward."""
    run = open_run(write_store(tmp_path_factory.mktemp("run"), *make_video(6)).run)
    assert locate(run).list_missing() == [0, 1, 2]
    compute_long_tracks(run)
    return run


@pytest.fixture
def run(finished, tmp_path):
    return open_run(shutil.copytree(finished.folder, tmp_path / "run"))


@pytest.fixture
def tracked(monkeypatch):
    """Record the indices of the passes that this process tracks."""
    indices, track = [], correspondences.track_pass
    monkeypatch.setattr(
        correspondences,
        "track_pass",
        lambda *args: indices.append(args[0].window.index) or track(*args),
    )
    return indices


def test_files_and_report_describe_each_pass(finished):
    files, record = read_files(finished), finished.report["stages"]["long_tracks"]
    assert not locate(finished).list_missing() and sorted(files) == FILES
    assert record["segments"] == [[0, 2], [3, 5]]
    assert files[FILES[1]]["times"].tolist() == [3, 4, 5]
    assert files[FILES[1]]["tracks"].shape == (len(files[FILES[1]]["ids"]), 3, 2)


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
    "other shape": lambda data: {"tracks": data["tracks"][:, :2]},
    "scalar": lambda data: {"tracks": np.float32(1)},
    "other window": lambda data: {"times": data["times"] - 2},
    "not finite": lambda data: {"tracks": data["tracks"] * np.nan},
    "huge": lambda data: {"tracks": data["tracks"] * 1e30},
    "zero sigma": lambda data: {"sigma": data["sigma"] * 0},
    "too confident": lambda data: {"confidence": data["confidence"] + 2},
    "too few entries": lambda data: {"entry_xy": data["entry_xy"][1:]},
    "infinite entry": lambda data: {"entry_sigma": data["entry_sigma"] + np.inf},
    "big-endian": lambda data: {"sigma": data["sigma"].astype(">f4")},
}


@pytest.mark.parametrize("damage", [*CRAFTED, "truncated", "missing"])
def test_only_a_damaged_pass_and_those_that_continue_it_are_tracked_again(
    run, finished, tracked, damage
):
    path, expected = run.paths.long_tracks / FILES[1], read_files(finished)
    if damage in CRAFTED:
        np.savez(path, **expected[FILES[1]] | CRAFTED[damage](expected[FILES[1]]))
    else:
        path.write_bytes(path.read_bytes()[:-99]) if damage == "truncated" else path.unlink()
    assert locate(run).list_missing() == [1, 2]
    compute_long_tracks(run)
    assert tracked == [1, 2]
    np.testing.assert_equal(read_files(run), expected)


def test_only_settings_of_the_tracks_outdate_them(run):
    same = open_run(
        run.folder, "optim.steps=9", "sampling.held_out=0.2", "tracking.refinement=false"
    )
    assert not locate(same).list_missing()
    settings = "seed=1 sampling.num_tracks=50 sampling.tracker=full tracking.redetection=false"
    settings += " tracking.smoothing=9 tracking.reconstruction=false"
    for setting in (*settings.split(), "model.window=7"):
        changed = open_run(run.folder, setting)
        assert 0 in locate(changed).list_missing(), setting
    compute_long_tracks(changed)
    assert list(read_files(run)) == FILES[:1]


def test_diverged_positions_have_no_confidence(run, monkeypatch):
    def track(*arguments):
        tracks = track_chains(*arguments)
        tracks.xy[:, 3], tracks.confidence[:] = np.nan, 1
        return tracks

    monkeypatch.setattr("omni.correspondences.tracker.track_chains", track)
    compute_long_tracks(run := open_run(run.folder, "model.window=6"))
    tracks = run.long_tracks.read(range(6))
    assert ((tracks.confidence > 0).numpy() == (np.arange(6) != 3)).all()


@pytest.mark.slow
def test_a_fit_computes_missing_tracks_and_keeps_its_checkpoint(run):
    expected = read_files(run)
    shutil.rmtree(run.paths.long_tracks)
    with pytest.raises(DamagedError, match="0000.npz"):
        fit_field(run.store, run.config)
    fit_store(run.folder, run.config)
    np.testing.assert_equal(read_files(run), expected)
    assert assess_quality(run)["shares"]["tracked"] > 0.5
    shutil.rmtree(run.paths.long_tracks)
    checkpoint = run.paths.checkpoint.read_bytes()
    fit_store(run.folder, run.config)
    np.testing.assert_equal(read_files(run), expected)
    assert run.paths.checkpoint.read_bytes() == checkpoint


def test_a_query_stores_the_tracks_of_the_stage_and_a_fit_reuses_them(run, finished, tracked):
    shutil.rmtree(run.paths.long_tracks)
    assert run.tracks([(0, 65, 41)], [1]).tracks[0, 0] == pytest.approx((49, 65), abs=0.5)
    np.testing.assert_equal(read_files(run), read_files(finished))
    open_run(run.folder).tracks([(5, 20, 150)])
    fit_store(run.folder, run.config)
    assert tracked == [0, 1, 2] and run.paths.checkpoint.exists()


def test_a_query_needs_the_lock_only_to_compute_the_tracks(run):
    with lock_in_other_process(run.folder):
        expected = open_run(run.folder).tracks([(0, 65, 41)])
        shutil.rmtree(run.paths.long_tracks)
        with pytest.raises(BusyError):
            run.tracks([(0, 65, 41)])
        assert not run.paths.long_tracks.exists()
    np.testing.assert_equal(run.tracks([(0, 65, 41)]).arrays, expected.arrays)


def test_a_query_on_an_outdated_run_keeps_the_tracks_of_a_later_command(run):
    later = open_run(run.folder, "seed=1")
    save_settings(run.folder, later.config)
    compute_long_tracks(later)
    with pytest.raises(OmniError, match="open it again"):
        run.tracks([(0, 65, 41)])
    assert not locate(later).list_missing()


def test_an_open_run_restores_a_file_that_is_deleted_after_its_first_query(run, finished):
    run.long_tracks.read(range(3))
    (run.paths.long_tracks / FILES[1]).unlink()
    run.long_tracks.read(range(3, 6))
    np.testing.assert_equal(read_files(run), read_files(finished))
