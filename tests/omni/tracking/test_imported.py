"""Motion transfer from another tracker's tracks."""

import numpy as np
import pytest

from omni.core.timeline import Timeline
from omni.geometry.coords import pixel_centers
from omni.io.tracks.api import Tracks
from omni.preprocess.flow.pairs import schedule_pairs
from omni.tracking.chaining import LOOSE, LOST, STRICT, chain_flows
from omni.tracking.flow_graph import FlowGraph
from omni.tracking.imported import (
    MIN_INLIERS,
    SEARCH_RADIUS_PX,
    VISIBILITY_RADIUS_PX,
    ImportedTracks,
    transfer_motion,
)

LINEAR_MOTION = np.array([[0.9, -0.3], [0.3, 0.9]])


def sample_points(count, seed=0, size=60):
    return np.random.default_rng(seed).uniform(0, size, (count, 2))


def transfer(xy, source, target, radius):
    return transfer_motion(xy, source, target, np.full(len(source), 0.5), radius)


def make_tracks(tracks, size, visible=None):
    shape = tracks.shape[:2]
    return Tracks(
        tracks=tracks.astype(np.float32),
        visible=np.ones(shape, bool) if visible is None else visible,
        visibility=np.ones(shape, np.float32),
        confidence=np.ones(shape, np.float32),
        sigma=np.full(shape, np.nan, np.float32),
        query_points=np.zeros((len(tracks), 3), np.float32),
        size=size,
        timeline=Timeline.uniform(shape[1], 25.0),
    )


def test_points_move_with_an_affine_motion_of_the_tracks_around_them():
    source, xy = sample_points(300), sample_points(50, 1, 40) + 10
    predicted, sigma = transfer(xy, source, source @ LINEAR_MOTION.T + 7, 24.0)
    np.testing.assert_allclose(predicted, xy @ LINEAR_MOTION.T + 7, atol=0.15)
    assert (sigma >= 0.5).all() and (sigma < 1.2).all()


def test_transfer_is_robust_to_outliers():
    source, xy = sample_points(300), sample_points(50, 1, 40) + 10
    target = source + 5
    outliers = np.arange(0, 300, 8)
    target[outliers] += np.random.default_rng(2).uniform(10, 40, (len(outliers), 2))
    predicted, sigma = transfer(xy, source, target, 24.0)
    known = np.isfinite(sigma)
    assert known.mean() > 0.7
    assert np.quantile(np.linalg.norm(predicted - xy - 5, axis=1)[known], 0.95) < 0.2


def test_motions_are_not_mixed_across_a_boundary():
    source = sample_points(400)
    target = source + np.where(source[:, :1] < 30, [9.0, 0.0], [-9.0, 0.0])
    border = np.stack([np.full(20, 30.0), np.linspace(10, 50, 20)], axis=1)
    predicted, sigma = transfer(border, source, target, 24.0)
    inner, inner_sigma = transfer(border - [15, 0], source, target, 24.0)
    assert np.isinf(sigma).any() and np.isfinite(inner_sigma).all()
    moved = np.abs((predicted - border)[np.isfinite(sigma)])
    np.testing.assert_allclose(moved, np.broadcast_to([9, 0], moved.shape), atol=0.5)
    np.testing.assert_allclose(inner, border - [6, 0], atol=1e-3)


@pytest.mark.parametrize("count", [0, 1, MIN_INLIERS - 1])
def test_too_few_tracks_give_no_estimate(count):
    xy = sample_points(5)
    predicted, sigma = transfer(xy, sample_points(count, 3), sample_points(count, 4), 24.0)
    assert np.isinf(sigma).all() and predicted.shape == (5, 2)


def test_far_away_tracks_give_no_estimate():
    _, sigma = transfer(
        sample_points(5) + 500, sample_points(100), sample_points(100), SEARCH_RADIUS_PX
    )
    assert np.isinf(sigma).all()


@pytest.fixture(scope="module")
def cut_store(scene, write_store, tmp_path_factory):
    """Create a store without flow between frames 2 and 3, where every chain ends."""
    shots = (np.arange(scene.num_frames) >= 3).astype(int)
    pairs = [tuple(map(int, p)) for p in schedule_pairs(scene.num_frames, "log", 4, shots)]
    frames = np.stack([scene.frame(t) for t in range(scene.num_frames)])
    flows = {pair: scene.flow(*pair) for pair in pairs}
    return write_store(tmp_path_factory.mktemp("cut"), frames, pairs, flows)


def test_imported_tracks_continue_points_where_no_flow_is_stored(scene, cut_store):
    height, width = scene.size
    grid = np.stack(np.meshgrid(np.arange(0.5, width), np.arange(0.5, height)), -1)
    grid = grid.reshape(-1, 2)
    grid = grid[~scene.on_square(grid, 0)]
    tracks = np.stack([scene.move(grid, 0, t, False) for t in range(6)], axis=1)
    visible = np.stack([~scene.on_square(tracks[:, t], t) for t in range(6)], axis=1)
    other = make_tracks(2 * tracks, (2 * height, 2 * width), visible)
    xy = np.array([[6.0, 6.0], [5.0, 12.0]], np.float32)
    frames = np.zeros(2, int)
    flow_only = chain_flows(FlowGraph(cut_store), frames, xy)
    with_imported = chain_flows(FlowGraph(cut_store), frames, xy, ImportedTracks(other, cut_store))
    assert (flow_only.level[3:] == LOST).all() and (with_imported.level == STRICT).all()
    expected = np.stack([scene.move(xy, 0, t, False) for t in range(6)])
    assert np.linalg.norm(with_imported.xy - expected, axis=-1).max() < 0.3
    assert with_imported.sigma[3:].min() > 0.2


def test_only_a_very_close_track_determines_visibility(write_store, tmp_path):
    """The scene is static, the query is in frame 0, and no flow connects frames 1 and 2."""
    size, pairs = (128, 128), [(0, 1), (1, 0), (2, 3), (3, 2)]
    flows = {pair: np.zeros((*size, 2)) for pair in pairs}
    store = write_store(tmp_path, np.zeros((4, *size, 3), np.uint8), pairs, flows)
    grid = pixel_centers(size, 2).reshape(-1, 2)
    distance = np.linalg.norm(grid - 64, axis=-1)

    def levels(used, occluded):
        tracks = np.repeat(2 * grid[used, None], 4, axis=1)
        visible = ~(occluded[used, None] & (np.arange(4) >= 2))
        other = ImportedTracks(make_tracks(tracks, (256, 256), visible), store)
        return chain_flows(FlowGraph(store), np.zeros(1, int), np.full((1, 2), 64.0), other).level[
            2:
        ]

    everywhere, nowhere = distance >= 0, distance < 0
    assert (levels(everywhere, nowhere) == STRICT).all()
    assert (levels(distance > VISIBILITY_RADIUS_PX, nowhere) == LOOSE).all(), (
        "distant tracks give only a position"
    )
    assert (levels(everywhere, distance < VISIBILITY_RADIUS_PX) == LOST).all()
