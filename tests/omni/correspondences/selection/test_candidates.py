"""Candidate generation."""

import numpy as np
import pytest

from omni.correspondences.flow.chaining import LOST, STRICT, Chains
from omni.correspondences.interface import CAMERA, NODE, OWN, STATIC, FrameQueries
from omni.correspondences.scene.analysis import SceneAnalysis
from omni.correspondences.selection.candidates import (
    TRACK_FEATURES,
    SourceTracks,
    estimate_local_similarity,
)
from omni.correspondences.selection.nodes import NUM_NEIGHBORS
from omni.correspondences.selection.selector import generate_candidates
from omni.geometry.affine_motion import GlobalAffineMotion
from omni.geometry.coords import rotate_and_scale
from omni.geometry.gaps import count_frames_to_known

COUNT = 60


@pytest.fixture(scope="module")
def points(scene):
    """Sample queries (N, 3) in original pixels (twice the processing size)."""
    rng = np.random.default_rng(0)
    xy = rng.uniform(0.5, np.array(scene.size[::-1]) - 0.5, (COUNT, 2))
    return np.column_stack([rng.integers(0, scene.num_frames, COUNT), 2 * xy[:, ::-1]])


@pytest.fixture(scope="module")
def candidates(small_store, points):
    """Gather candidates in a noise-free clip."""
    analysis = SceneAnalysis(small_store)
    queries = FrameQueries.from_points(points, small_store.region, analysis.flow_graph)
    ((result, _),) = generate_candidates(analysis, queries)
    return result


def test_every_available_source_gives_a_candidate(candidates, points):
    xy, frames = points[:, :0:-1] / 2, points[:, 0].astype(int)
    assert candidates.xy.shape == (COUNT, 6, 6 + NUM_NEIGHBORS, 2)
    assert sorted(candidates.source[:6]) == [OWN, *4 * [CAMERA], STATIC]
    assert (candidates.source[6:] == NODE).all()
    np.testing.assert_allclose(candidates.xy[np.arange(COUNT), frames, OWN], xy, atol=1e-3)
    static = candidates.source.tolist().index(STATIC)
    np.testing.assert_allclose(candidates.xy[:, :, static], np.repeat(xy[:, None], 6, 1), atol=1e-5)


def test_neighbors_on_the_same_surface_match_the_truth(scene, candidates, points):
    """The camera rotates and pans, so the offsets must rotate with it."""
    xy, frames, first = points[:, :0:-1] / 2, points[:, 0].astype(int), 6
    node = xy[:, None] + candidates.offset[:, first:]
    square = np.stack([scene.on_square(xy[[n]], frames[n]) for n in range(COUNT)])
    same = np.stack([scene.on_square(node[n], frames[n]) for n in range(COUNT)]) == square
    truth = np.stack(
        [scene.track(xy[[n]], frames[n], t)[0] for n in range(COUNT) for t in range(6)]
    )
    error = np.linalg.norm(candidates.xy[:, :, first:] - truth.reshape(COUNT, 6, 1, 2), axis=-1)
    good = (same & ~square & candidates.valid[:, first:])[:, None]
    good = good & (candidates.features[:, :, first:, TRACK_FEATURES.index("reliable")] == 1)
    assert good.sum() > 700
    # The global motion is approximate, but ignoring its rotation would exceed these bounds.
    assert np.median(error[good]) < 0.1 and np.quantile(error[good], 0.95) < 0.7


@pytest.mark.parametrize("degrees", [0, 12, 100, 180])
def test_local_similarity_ignores_background_nodes(degrees):
    rng = np.random.default_rng(1)
    offset = rng.uniform(-10, 10, (1, 1, NUM_NEIGHBORS, 2)).astype(np.float32)
    angle = np.radians(degrees)
    rotation = 1.1 * np.array([[np.cos(angle), np.sin(angle)], [-np.sin(angle), np.cos(angle)]])
    xy = 50 + offset @ rotation + rng.normal(0, 0.1, offset.shape)
    xy[..., -2:, :] = 50 + offset[..., -2:, :]  # two background nodes
    known = np.ones((1, 1, NUM_NEIGHBORS), bool)
    similarity = estimate_local_similarity(xy, known, offset, 1.0)
    moved = rotate_and_scale(offset, similarity)
    np.testing.assert_allclose(moved[..., :-2, :], (offset @ rotation)[..., :-2, :], atol=1.1)
    # At an object boundary, half of the nodes lie on the background.
    xy[..., NUM_NEIGHBORS // 2 :, :] = 50 + offset[..., NUM_NEIGHBORS // 2 :, :]
    assert abs(estimate_local_similarity(xy, known, offset, 1.0) - 1) < 0.2
    assert estimate_local_similarity(xy, ~known, offset, 1.0) == 1


def test_track_features_are_independent_of_resolution():
    level = np.array([[STRICT, STRICT, LOST, LOST]])
    values = []
    for scale in (1, 3):
        chains = Chains.start(4, np.zeros(1, int), np.zeros((1, 2), np.float32))
        chains.level[:] = level.T
        chains.sigma[:2], chains.error[:2] = 0.3 * scale, 0.1 * scale
        camera = GlobalAffineMotion(np.tile(np.eye(2, 3), (4, 1, 1)), (256 * scale, 300 * scale))
        values.append(SourceTracks.from_chains(chains, camera).features)
    np.testing.assert_allclose(values[0], values[1], rtol=1e-5)
    assert np.isfinite(values[0]).all() and values[0].shape == (1, 4, len(TRACK_FEATURES))
    assert values[0][0, :, 0].tolist() == [1, 1, 0, 0]


def test_count_frames_to_known():
    known = np.array([[0, 0, 1, 0, 0, 0, 1, 0]], bool)
    assert count_frames_to_known(known).tolist() == [[2, 1, 0, 1, 2, 1, 0, 1]]
