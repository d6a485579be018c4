"""Tracking in object cutouts, from preprocessing to sparse tracks, dense tracks and warps."""

import shutil

import cv2
import numpy as np
import pytest
from fits import fit_store
from footage import pan

import omni
from omni.config import load_config
from omni.correspondences.cutouts import combine_tracks
from omni.correspondences.interface import FrameQueries, Selection
from omni.correspondences.tracker import FlowTracker
from omni.errors import DamagedError
from omni.geometry.coords import length
from omni.pipeline.preprocessing import prepare
from omni.storage.partial import PartialStage
from omni.storage.store import Store
from omni.tracking.edits.explanation import explain_track

NUM_FRAMES, SIDE_PX, SPEED_PX = 16, 20, 7
WALL = slice(48, 80)
"""Columns of an occluder that covers the whole square in frames 7 and 8."""

CONFIG = load_config("cpu", ["threads=1", "flow.workers=1", "data.resolution=0", "flow.pairs=log"])
QUERIES = np.array([[1, y, x] for y in (27.5, 33.5) for x in (14.5, 20.5)], np.float32)
AFTER_OCCLUSION = slice(12, None)


def true_tracks(queries):
    elapsed = np.arange(NUM_FRAMES) - queries[:, :1]
    return queries[:, None, :0:-1] + elapsed[..., None] * (SPEED_PX, 0)


def error_after_occlusion(tracks):
    difference = tracks.tracks - true_tracks(tracks.query_points)
    return np.linalg.norm(difference, axis=-1)[:, AFTER_OCCLUSION]


@pytest.fixture(scope="module")
def clip(tmp_path_factory):
    """Return the folder and the masks of a textured square that passes behind a wall."""
    folder, masks, texture = tmp_path_factory.mktemp("clip"), {}, pan(1)[0]
    square = np.dstack([texture[70:90, x : x + SIDE_PX] for x in (0, 30, 60)])
    background = np.dstack([texture[:64]] * 3)
    for t in range(NUM_FRAMES):
        frame, masks[t] = background.copy(), np.zeros((64, 128), np.uint8)
        box = np.s_[20:40, SPEED_PX * t : SPEED_PX * t + SIDE_PX]
        frame[box], masks[t][box] = square, 1
        frame[:, WALL], masks[t][:, WALL] = background[:, WALL], 0
        cv2.imwrite(str(folder / f"{t:02d}.png"), frame.astype(np.uint8))
    return folder, masks


@pytest.fixture(scope="module")
def run(clip, tmp_path_factory):
    folder = tmp_path_factory.mktemp("run")
    prepare(clip[0], folder, CONFIG, clip[1])
    return omni.Run(folder, CONFIG)


def test_cutout_omits_occluded_frames_and_removes_the_background(run):
    ((cutout, store),) = run.store.open_cutouts()
    assert set(range(NUM_FRAMES)) - set(cutout.frames) == {7, 8}
    assert np.ptp(store.frames[6][:, -4:], axis=(0, 1)).max() == 0  # the wall is here
    x, y = cutout.to_cutout(np.array([31.5, 30.5]), 3).astype(int)
    np.testing.assert_allclose(store.frames[3, y, x], run.store.frames[3, 30, 31], atol=6)


def test_points_are_recovered_after_a_full_occlusion(run):
    tracks = run.tracks(QUERIES)
    assert np.median(error_after_occlusion(tracks)) < 1
    assert not tracks.visible[:, 7:9].any()
    flow = FlowTracker(run.store, CONFIG)
    flow.steps.clear()
    whole_frame = flow.track(FrameQueries(QUERIES[:, 0].astype(int), QUERIES[:, :0:-1])).xy
    assert np.median(length(whole_frame - true_tracks(QUERIES))[:, AFTER_OCCLUSION]) > 10


def test_track_does_not_depend_on_other_queries(run):
    together = run.tracks(np.vstack([[[3, 55.5, 100.5]], QUERIES]))
    np.testing.assert_allclose(run.tracks(QUERIES[:1]).tracks[0], together.tracks[1], atol=1e-2)
    np.testing.assert_allclose(together.tracks[0], [[100.5, 55.5]] * NUM_FRAMES, atol=0.2)


def test_dense_tracks_and_explanations_use_the_cutout(run):
    assert np.median(error_after_occlusion(run.pixel_predictor(1).tracks(QUERIES))) < 1
    assert (
        explain_track(run.predictor, run.optional_field, QUERIES[0].tolist()).runner_up[-1]
        == "object cutout"
    )


@pytest.mark.slow
def test_interrupted_cutout_resumes_to_the_same_flow(run, clip, tmp_path, monkeypatch):
    shutil.copytree(run.folder, tmp_path / "run", ignore=shutil.ignore_patterns("cutouts"))
    with pytest.raises(DamagedError, match="cutouts"):
        Store.open(tmp_path / "run")
    mark_done, calls = PartialStage.mark_done, []

    def interrupt_once(stage, item):
        mark_done(stage, item)
        if "flow" in stage.arrays:
            calls.append(item)
            if len(calls) == 10:
                raise KeyboardInterrupt

    monkeypatch.setattr(PartialStage, "mark_done", interrupt_once)
    with pytest.raises(KeyboardInterrupt):
        prepare(clip[0], tmp_path / "run", CONFIG, clip[1])
    resumed = prepare(clip[0], tmp_path / "run", CONFIG, clip[1]).open_cutouts()[0][1]
    assert sorted(calls) == list(range(len(resumed.pairs)))
    np.testing.assert_array_equal(resumed.flow.values, run.store.open_cutouts()[0][1].flow.values)


def make_selection(x, confidence):
    ones = np.ones((1, 10), np.float32)
    source = np.zeros((1, 10), np.uint8)
    return Selection(
        np.dstack([x * ones, ones]), confidence * ones, confidence * ones, ones, source
    )


@pytest.mark.parametrize(
    ("whole_confidence", "cutout", "on_mask", "at_border", "expected_x"),
    [
        pytest.param(0.95, (50, 0.6), False, False, 0, id="confident track survives a wrong mask"),
        pytest.param(0.7, (50, 0.6), False, True, 0, id="background next to the mask stays"),
        pytest.param(0.7, (50, 0.6), False, False, 50, id="dragged track is vetoed"),
        pytest.param(0.7, (50, 0.6), True, False, 0, id="more confident whole frame"),
        pytest.param(0.3, (50, 0.6), True, False, 50, id="more confident cutout"),
        pytest.param(0.7, (2, 0.6), True, False, 1, id="agreeing tracks are averaged"),
        pytest.param(0.7, (2, 0.0), False, False, 0, id="agreement overrides a hole in the mask"),
    ],
)
def test_combination(whole_confidence, cutout, on_mask, at_border, expected_x):
    masks = np.full((1, 10), on_mask), np.array([at_border]), np.ones(10, bool)
    combined = combine_tracks(
        make_selection(0, whole_confidence), make_selection(*cutout), *masks, 1
    )
    np.testing.assert_allclose(combined.xy[..., 0], expected_x)
    assert (combined.confidence > 0.5).all()


@pytest.mark.slow
def test_a_fit_in_windows_keeps_the_object_in_its_own_band(run, tmp_path):
    folder = shutil.copytree(run.folder, tmp_path / "run")
    settings = ["model.window=11", "sampling.num_tracks=300"]  # handed over at the edge of the wall
    settings += ["optim.warm_start_steps=20", "optim.steps=4"]
    fit_store(folder, omni.load_config(CONFIG, settings))
    fitted = omni.load(folder)
    field = fitted.field
    labels = [[band.label for band in field.list_bands(time)] for time in field.list_volumes()]
    assert len(labels) == 2 and all(1 in bands and bands[-1] == 0 for bands in labels)
    assert np.median(error_after_occlusion(fitted.tracks(QUERIES))) < 1
