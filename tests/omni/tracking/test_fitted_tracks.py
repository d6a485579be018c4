"""The sparse and dense tracks of fitted runs, which are interpolated from their long tracks."""

import shutil
from collections import Counter
from dataclasses import replace
from pathlib import Path

import numpy as np
import pytest
import torch
from fits import fit_run
from footage import pan
from sliding_square import SIZE, compute_truth, get_velocity, is_on_square, make_video

import omni
from omni.config import load_config
from omni.correspondences.long_tracks import LongTracks
from omni.correspondences.sources import FIELD, LONG_TRACKS, OWN, SURFACE
from omni.correspondences.tracker import FlowTracker
from omni.field import loading
from omni.geometry.coords import grid_queries, inside, length, pixel_centers
from omni.pipeline.run import Run
from omni.preprocess.flow.pairs import schedule_pairs
from omni.storage.store import Store
from omni.tracking.edits.edit import Edit
from omni.tracking.predictor import TrackPredictor
from omni.tracking.trackers import fused as fused_tracker
from omni.tracking.trackers.local_motion import attach_to_field

SETTINGS = "threads=1 optim.steps=4 optim.warm_start_steps=0 sampling.num_tracks=300"
CONFIG = load_config("default", SETTINGS.split())

SQUARE, BACKGROUND = (0.0, 65.0, 41.0), (0.0, 109.0, 151.0)
"""Queries far from the outline of the square. Original pixels are half of a processing pixel."""


@pytest.fixture(scope="module")
def run(write_store, tmp_path_factory):
    """A run of eight frames in one window."""
    return fit_run(write_store(tmp_path_factory.mktemp("one"), *make_video(8)), CONFIG)


@pytest.fixture(scope="module")
def long_run(write_store, tmp_path_factory):
    """A run of 16 frames in five windows."""
    store = write_store(tmp_path_factory.mktemp("five"), *make_video(16))
    run = fit_run(store, load_config(CONFIG, ["model.window=5"]))
    assert len(run.field.list_volumes()) == 5
    return run


@pytest.fixture
def run_copy(run, tmp_path):
    return Run(shutil.copytree(run.folder, tmp_path / "run"), run.config, "cpu")


@pytest.fixture
def few_nodes(monkeypatch):
    """Track every fourth pixel at most, as in a video that is much larger than its flow."""
    monkeypatch.setattr("omni.tracking.dense.lattice.FINE_CELL_PX", 8.0)
    monkeypatch.setattr("omni.tracking.dense.lattice.COARSE_CELL_PX", 8.0)


@pytest.fixture
def chained(monkeypatch):
    """Return a list that receives the positions of all queries of the flow tracker."""
    track, positions = FlowTracker.track, []

    def record(self, queries, *arguments):
        positions.extend(queries.xy.tolist())
        return track(self, queries, *arguments)

    monkeypatch.setattr(FlowTracker, "track", record)
    return positions


def make_queries(time):
    """Return a grid of queries that are at least three processing pixels from the outline."""
    queries = grid_queries((128, 192), 0, 10) + np.float32([time, 0, 0])
    corners = queries[:, None, :0:-1] / 2 + [(-3, -3), (-3, 3), (3, -3), (3, 3)]
    on_square = is_on_square(corners, time)
    return queries[on_square.all(1) | ~on_square.any(1)]


def assert_same_tracks(tracks, expected):
    np.testing.assert_allclose(tracks.tracks, expected.tracks, atol=0.01)
    np.testing.assert_allclose(tracks.visibility, expected.visibility, atol=0.01)
    np.testing.assert_allclose(tracks.sigma, expected.sigma, rtol=0.01)
    np.testing.assert_array_equal(tracks.visible, expected.visible)


@pytest.mark.parametrize(
    "name, time", [("run", 0), ("run", 3.4), ("run", 7), ("long_run", 0), ("long_run", 7.4)]
)
@pytest.mark.parametrize("uses_fit", [True, False])
def test_tracks_follow_both_surfaces_at_any_time(request, name, time, uses_fit):
    run, queries = request.getfixturevalue(name), make_queries(time)
    run = run if uses_fit else run.without_fit()
    times = np.arange(0, run.store.num_frames - 1, 0.75)
    tracks, (truth, visible) = run.tracks(queries, times), compute_truth(queries, times)
    error, square = length(tracks.tracks / 2 - truth), is_on_square(queries[:, :0:-1] / 2, time)
    for surface in (square[:, None], ~square[:, None]):
        assert np.median(error[visible & surface]) < 0.2
        assert np.quantile(error[visible & surface], 0.9) < 1
        assert tracks.visible[visible & surface].mean() > 0.9
    assert not tracks.visible[~inside(tracks.tracks, tracks.size)].any()


def test_occluded_points_are_hidden_and_move_on_with_their_surface(run):
    queries = make_queries(0)
    tracks, (truth, visible) = run.tracks(queries), compute_truth(queries, np.arange(8))
    occluded = ~visible & inside(truth, run.store.size)
    assert occluded.sum() > 50 and tracks.visible[occluded].mean() < 0.2
    assert np.median(length(tracks.tracks / 2 - truth)[occluded]) < 1
    assert np.median(tracks.sigma[occluded]) > np.median(tracks.sigma[visible])


@pytest.mark.parametrize("name", ["run", "long_run"])
def test_error_ellipses_and_probabilities_are_valid(request, name):
    run = request.getfixturevalue(name)
    for tracks in (run.tracks(make_queries(2.5)[::5], [0, 2.5, 3.25, 7]), run.dense(2, stride=16)):
        assert all(np.isfinite(values).all() for values in tracks.arrays.values())
        assert (tracks.sigma > 0).all() and (tracks.aspect > 0).all()
        assert (np.abs(tracks.correlation) < 1).all() and (tracks.aspect != 1).any()
        assert tracks.confidence.min() >= 0 and tracks.visibility.max() <= 1
        assert (tracks.confidence <= tracks.visibility + 1e-6).all()


def test_queries_never_chain_flow(long_run, chained, tmp_path):
    long_run.tracks(grid_queries((128, 192), 0, 10))
    for exact in (False, True):
        omni.export(long_run, tmp_path / "d.npz", dense=True, grid=16, exact=exact)
    assert not chained


def test_a_tiny_object_gets_long_tracks_of_its_own(write_store, tmp_path):
    frames, xy = np.uint8(pan(6, 0, 0) / 2)[..., None].repeat(3, -1), pixel_centers((96, 128))
    path = np.array([(30.5 + 6 * t, 40.5 + 2 * t) for t in range(6)])
    masks = np.stack([length(xy - center) < 4 for center in path])
    frames[masks] = 250, 240, 40
    pairs = [(i, j) for i in range(6) for j in range(6) if abs(i - j) in (1, 2)]
    flows = {(i, j): np.float32(masks[i][..., None] * (path[j] - path[i])) for i, j in pairs}
    store = write_store(tmp_path, frames, pairs, flows)
    tracks = fit_run(store, CONFIG).tracks([(0, 81, 61), (0, 150, 200)])
    assert length(tracks.tracks[0] / 2 - path).max() < 1 and tracks.visible.all()


@pytest.mark.parametrize("frame", [0, 15])
def test_a_point_that_is_hidden_at_a_handover_reappears_in_dense_tracks(long_run, frame):
    tracks, end = long_run.dense(frame, stride=6), 15 - frame
    truth, visible = compute_truth(tracks.query_points, np.arange(16))
    shared = [long_run.field.window_fields.windows.find_shared(k, 1) for k in range(4)]
    hidden = visible[:, end] & np.any([~visible[:, frames].any(1) for frames in shared], 0)
    right = tracks.visible[:, end] & (length(tracks.tracks / 2 - truth)[:, end] < 2)
    assert hidden.sum() > 40 and right[hidden].mean() > 0.8


def test_exact_dense_tracks_are_sparse_queries(long_run):
    dense = long_run.dense(7, stride=16, exact=True)
    np.testing.assert_equal(dense.arrays, long_run.tracks(dense.query_points).arrays)


@pytest.mark.parametrize("source", ["fused", "field"])
def test_tracks_depend_neither_on_the_batches_nor_on_the_times(long_run, source):
    run = long_run.with_source(source)
    queries = np.vstack([make_queries(time)[::step] for time, step in ((0, 11), (7.5, 40))])
    times = np.arange(0, 15.5, 0.5)
    whole = run.tracks(queries, times)
    small = replace(run.config, output=replace(run.config.output, chunk=16))
    assert_same_tracks(Run(run.folder, small, "cpu").tracks(queries, times), whole)
    assert_same_tracks(run.tracks(queries[3:4], times), whole.subset(slice(3, 4)))
    for columns in ([7], [19, 0, 12]):
        assert_same_tracks(run.tracks(queries, times[columns]), whole.select_times(columns))


@pytest.mark.usefixtures("few_nodes")
def test_flow_equals_the_dense_tracks_in_its_target_frame(long_run):
    images = long_run.dense(7).to_images()
    for target in (0, 8):
        flow, visible = long_run.flow(7, target)
        moved = flow + pixel_centers(long_run.store.video_size)
        np.testing.assert_allclose(moved, images["tracks"][:, :, target], atol=0.01)
        np.testing.assert_array_equal(visible, images["visible"][:, :, target])


def test_selection_honors_the_source(run):
    queries = make_queries(0)
    fused, field = (run.with_source(name).predictor.select(queries) for name in ("fused", "field"))
    assert (field.source == FIELD).all() and (fused.source == LONG_TRACKS).any()
    np.testing.assert_allclose(2 * field.xy, run.field.track(queries).xy, atol=1e-3)
    np.testing.assert_allclose(2 * fused.xy, run.tracks(queries).tracks, atol=1e-3)


def test_dense_tracks_of_the_field_are_maps_of_3d_points(run):
    """At some depth, the field must map each pixel to all positions of its track."""
    tracks = run.with_source("field").dense(2).subset(slice(None, None, 97))
    xy, frames = tracks.query_points[:, None, None, :0:-1].copy(), np.arange(8)
    bands = run.field.list_bands(2)
    limits = np.array([(band.near, band.far) for band in bands], np.float32)
    depths = np.tile(np.linspace(limits.min(), limits.max(), 200), (len(xy), 1))
    for _ in range(3):  # refine the best depth
        paths = run.field(xy, 2, frames, depths[..., None]).numpy()
        error = length(paths - tracks.tracks[:, None]).max(-1)
        best, step = depths[np.arange(len(xy)), error.argmin(1)], depths[0, 1] - depths[0, 0]
        depths = best[:, None] + np.linspace(-step, step, 41)
    assert error.min(1).max() < 0.01


READS = {
    "export": lambda run, path: omni.export(run, path, dense=True, grid=8, frame=7),
    "export every": lambda run, path: omni.export(run, path, dense=True, grid=32, every=5),
    "flow": lambda run, _: run.flow(15, 0),
    "field": lambda run, _: run.field.track([(t, 65, 41) for t in (15, 0, 7, 4, 11)]),
}


@pytest.mark.parametrize("read", READS)
@pytest.mark.usefixtures("few_nodes")
def test_each_window_is_loaded_at_most_twice(long_run, read, tmp_path, monkeypatch):
    loads = Counter()
    load_field = loading.load_field
    load_tracks = fused_tracker.TrackInterpolator

    def count_field(path, *arguments):
        loads[path] += 1
        return load_field(path, *arguments)

    def count_tracks(table):
        loads[table.span] += 1
        return load_tracks(table)

    monkeypatch.setattr(loading, "load_field", count_field)
    monkeypatch.setattr(fused_tracker, "TrackInterpolator", count_tracks)
    monkeypatch.setattr("omni.tracking.dense.runner.MAX_STRIP_POSITIONS", 2**12)  # several strips
    monkeypatch.setattr("omni.field.windows.MAX_LOADED_FRAMES", 1)
    READS[read](Run(long_run.folder, long_run.config, "cpu"), tmp_path / "d.npz")
    assert sum(isinstance(key, Path) for key in loads) == 5 and max(loads.values()) <= 2, loads


@pytest.mark.slow
def test_an_interrupted_export_resumes_to_identical_arrays(long_run, tmp_path, monkeypatch):
    for name in ("FINE_CELL_PX", "COARSE_CELL_PX"):  # cells that interpolate this grid
        monkeypatch.setattr(f"omni.tracking.dense.lattice.{name}", 64.0)
    options = {"dense": True, "grid": 16, "every": 7, "all_arrays": True}
    omni.export(long_run, tmp_path / "whole.npz", **options)
    convert, calls = TrackPredictor.to_arrays, []

    def convert_or_stop(*arguments):
        calls.append(None)
        if len(calls) in (4, 12):
            raise KeyboardInterrupt
        return convert(*arguments)

    monkeypatch.setattr(TrackPredictor, "to_arrays", convert_or_stop)
    for _ in range(2):
        with pytest.raises(KeyboardInterrupt):
            omni.export(long_run, tmp_path / "d.npz", **options)
    omni.export(long_run, tmp_path / "d.npz", **options)
    assert len(calls) == 3 * 5 + 2, "each frame has a block in each window, and none is repeated"
    resumed, whole = (omni.Tracks.load(tmp_path / name) for name in ("d.npz", "whole.npz"))
    np.testing.assert_equal(resumed.arrays, whole.arrays)


def test_dense_export_with_a_pin_equals_the_dense_tracks(run_copy, tmp_path):
    unpinned, query = run_copy.dense(0, stride=8), (0.0, 68.0, 44.0)
    run_copy.edits.add(Edit("pin", query, 5, x=90.0, y=72.0))
    omni.export(run_copy, tmp_path / "d.npz", dense=True, grid=8, times=[5, 2], all_arrays=True)
    written = omni.Tracks.load(tmp_path / "d.npz")
    assert_same_tracks(written, run_copy.dense(0, stride=8).select_times([5, 2]))
    (row,) = np.flatnonzero((written.query_points == query).all(1))
    np.testing.assert_allclose(written.tracks[row, 0], (90, 72), atol=0.01)
    np.testing.assert_allclose(unpinned.tracks[row, 5], (84, 68), atol=1)


def test_missing_long_tracks_are_computed_again(run, run_copy):
    shutil.rmtree(run_copy.paths.long_tracks)
    assert_same_tracks(run_copy.tracks([SQUARE, BACKGROUND]), run.tracks([SQUARE, BACKGROUND]))


@pytest.fixture(scope="module")
def cutaway_run(write_store, tmp_path_factory):
    """A run of nine frames, of which frame 4 is a shot of its own."""
    frames = make_video(9)[0]
    frames[4] = frames[4, ::-1, ::-1, ::-1].copy()
    pairs = [tuple(p) for p in schedule_pairs(9, "log", 2, np.arange(9) == 4).tolist()]
    flows = {(i, j): np.float32((j - i) * get_velocity(pixel_centers(SIZE), i)) for i, j in pairs}
    store = write_store(tmp_path_factory.mktemp("cutaway"), frames, pairs, flows)
    store.meta("frames").update(cuts=[4, 5], shots=[0, 1, 0])
    store.update_manifest(stages=store.manifest["stages"])
    return fit_run(Store.open(store.run), CONFIG)


@pytest.mark.parametrize("frame", [1, 7])
def test_tracks_continue_where_their_shot_resumes(cutaway_run, frame, caplog):
    queries = make_queries(frame)
    truth, visible = compute_truth(queries, np.arange(9))
    tracks, others = cutaway_run.tracks(queries), np.arange(9) != 4
    assert not tracks.visible[:, 4].any() and "lacks some windows" not in caplog.text
    square = is_on_square(queries[:, :0:-1] / 2, frame)
    for surface in (square, ~square):
        cells = np.ix_(surface & visible.all(1), others)
        assert np.quantile(length(tracks.tracks / 2 - truth)[cells], 0.9) < 1
        assert tracks.visible[cells].mean() > 0.9


@pytest.mark.parametrize("source", ["fused", "field"])
def test_a_query_in_a_shot_of_one_frame_is_visible_only_there(cutaway_run, source):
    run = cutaway_run.with_source(source)
    for tracks in (run.tracks([(4, 65, 41)]), run.dense(4, stride=16)):
        assert (tracks.visible == (np.arange(9) == 4)).all() and np.isfinite(tracks.sigma).all()
        assert length(tracks.tracks - tracks.query_points[:, None, :0:-1]).max() < 1e-3


@pytest.mark.parametrize("time, frames", [(3.5, [4]), (4.5, [4]), (3.4, [0, 1, 2, 3, 5, 6, 7, 8])])
def test_a_query_at_a_cut_belongs_to_the_shot_of_its_nearest_frame(cutaway_run, time, frames):
    tracks = cutaway_run.tracks([(time, 20, 150)], np.append(np.arange(9), time))
    assert tracks.visible[0, -1] and set(np.flatnonzero(tracks.visible[0, :-1])) <= set(frames)
    assert tracks.visible[0, :-1].any() == (len(frames) > 1)


def test_a_query_in_a_blank_frame_is_lost(run_copy):
    run_copy.scene._contrast[3] = 0
    tracks = run_copy.tracks([(3, 20, 150), (2, 20, 150)])
    assert not tracks.visible[0].any() and tracks.sigma[0, 0] > 20
    assert tracks.visible[1].tolist() == [t != 3 for t in range(8)]


def test_the_field_does_not_distort_a_static_surface(run, monkeypatch):
    reader = run.field.window_fields.get_reader(0)
    inverse = reader.field.bijection.inverse

    def add_ripples(points, frames):
        moved = inverse(points, frames)
        return moved + 0.3 * (moved / 4).sin()

    monkeypatch.setattr(reader.field.bijection, "inverse", add_ripples)
    starts = pixel_centers(SIZE, 8).reshape(-1, 1, 2)
    xy = torch.tensor(starts - np.arange(8)[:, None]).float()  # with the panning background
    zero = 0 * xy[..., 0]
    confidence = zero + 0.9
    confidence[:, 0] = 1

    def measure_distortion(source):
        arrays = xy.clone(), zero + 0.1, confidence, zero.byte() + source, zero, confidence
        jacobians = attach_to_field(LongTracks(*arrays, torch.arange(len(xy))), reader).jacobians
        return (jacobians.movedim(0, -1) - torch.eye(2).flatten()).abs().max()

    assert measure_distortion(OWN) > 0.01
    assert measure_distortion(SURFACE) < 1e-5
