"""Commands and queries do each piece of work once, and only if it is asked for."""

import os
import shutil

import cv2
import numpy as np
import pytest

import omni
from omni.errors import OmniError
from omni.field import loading
from omni.io.video import decoding
from omni.io.video.damage import DamageLog
from omni.io.video.writing import write_video
from omni.pipeline.outputs.quality import assess_quality
from omni.tracking.predictor import TrackPredictor
from omni.tracking.refinement.refiner import Refiner
from omni.tracking.trackers import fused as fused_tracker

NUM_FRAMES, QUERY = 60, [[30, 100, 120]]
SETTINGS = """
    data.resolution=48 model.window=4 threads=1 flow.workers=1 objects.provider=none
    descriptors.provider=none sampling.num_tracks=200 optim.steps=1 optim.warm_start_steps=1
    flow.key_frame_motion=1
""".split()


def record_calls(monkeypatch, owner, name):
    calls, function = [], getattr(owner, name)
    monkeypatch.setattr(owner, name, lambda *args: calls.append(args) or function(*args))
    return calls


@pytest.fixture(scope="module")
def optimized(tmp_path_factory):
    """Return the folder of a run of a pan, and the number of frames that it has decoded."""
    folder, rng = tmp_path_factory.mktemp("repeated"), np.random.default_rng(0)
    ground = cv2.resize(rng.integers(90, 160, (24, 48), np.uint8), (384, 192))
    frames = (np.dstack([ground[:, 2 * t : 2 * t + 256]] * 3) for t in range(NUM_FRAMES))
    write_video(folder / "clip.mp4", frames, 25)
    with pytest.MonkeyPatch.context() as patch:
        decoded = record_calls(patch, decoding, "frame_to_image")
        omni.optimize(folder / "clip.mp4", folder / "run", config="cpu", overrides=SETTINGS)
    return folder / "run", len(decoded)


@pytest.fixture
def run(optimized, tmp_path):
    return omni.load(shutil.copytree(optimized[0].parent, tmp_path / "copy") / "run")


def test_all_stages_share_one_pass_through_the_video(optimized):
    assert optimized[1] == NUM_FRAMES


def test_a_query_decodes_only_its_own_frames(run, monkeypatch):
    decoded = record_calls(monkeypatch, DamageLog, "record_frame")
    tracks = run.tracks([[2, 100, 120]], [2, 3])
    assert tracks.refined and len(decoded) <= 32
    np.testing.assert_allclose(tracks.tracks[0], [(120, 100), (118, 100)], atol=0.1)


def test_frames_that_are_decoded_piecemeal_give_the_same_tracks(run):
    times = [33, 21, 59, 0]
    pieces = np.hstack([run.tracks(QUERY, [t]).tracks for t in times])
    np.testing.assert_allclose(pieces, omni.load(run).tracks(QUERY).tracks[:, times], atol=1e-3)


def test_a_video_that_changes_between_two_queries_is_refused(run):
    run.tracks([[0, 100, 120]], [1])
    write_video(run.video.path, list(run.video)[::-1], 25)
    with pytest.raises(OmniError, match="clip.mp4 has moved or changed"):
        run.tracks(QUERY)


def test_a_second_query_loads_nothing_and_refines_each_window_once(run, monkeypatch):
    run.tracks([[0, 100, 200]])
    loads = record_calls(monkeypatch, loading, "read_window")
    rebuilds = record_calls(monkeypatch, fused_tracker, "attach_to_field")
    refinements = record_calls(monkeypatch, Refiner, "refine")
    run.tracks(QUERY)
    assert not loads and not rebuilds
    assert len(refinements) == len(run.field.window_fields.windows.spans) > 3


def test_known_tracks_save_the_summary_work_without_changing_it(run, monkeypatch):
    known, summaries = run.predictor.audit(run.queries()), []
    audits = record_calls(monkeypatch, TrackPredictor, "audit")
    for tracks in (None, known):
        summaries.append(assess_quality(run, tracks)["objects"])
    assert summaries[0] == summaries[1] and len(audits[0][1]) - len(audits[1][1]) == 128


def test_a_new_date_or_working_directory_is_no_change(run, monkeypatch):
    monkeypatch.chdir(run.folder.parent)
    run = omni.load(run.folder, video="clip.mp4")
    run.tracks([[0, 100, 120]], [1])
    os.utime("clip.mp4", (1, 1))
    monkeypatch.chdir(run.folder)
    assert run.tracks(QUERY).refined


def test_an_open_video_that_vanishes_before_the_first_query_gives_unrefined_tracks(run, caplog):
    run = omni.load(run, video=run.video)
    run.video.path.unlink()
    assert not run.tracks(QUERY).refined and "has moved or changed" in caplog.text
