"""Correction of the tracks from optical flow by another tracker's tracks."""

import numpy as np
import pytest

from omni.correspondences.imported.step import ImportedStep
from omni.correspondences.interface import FrameQueries, Selection
from omni.geometry.timeline import Timeline
from omni.io.tracks.api import Tracks

SIDE, NUM_FRAMES = 96, 8
TIMES = np.arange(NUM_FRAMES)


@pytest.fixture(scope="module")
def store(write_store, tmp_path_factory):
    """A blank video, whose flow can neither confirm nor contradict a track."""
    pairs = [(i, j) for i in TIMES for j in TIMES if abs(i - j) == 1]
    flows = {pair: np.full((SIDE, SIDE, 2), 5.0) for pair in pairs}
    frames = np.zeros((NUM_FRAMES, SIDE, SIDE, 3), np.uint8)
    return write_store(tmp_path_factory.mktemp("blank"), frames, pairs, flows)


def spin(xy):
    """Rotate points (N, 2) by 0.1 rad per frame about a moving center; return (N, T, 2)."""
    z = (xy @ [1, 1j] - 48 - 48j)[:, None] * np.exp(0.1j * TIMES) + 48 + 48j + TIMES
    return np.dstack([z.real, z.imag])


def scatter(count, low=10, high=86, seed=0):
    return np.random.default_rng(seed).uniform(low, high, (count, 2)).astype(np.float32)


def correct(store, paths, xy, flow=None, visible=None, sigma=np.nan):
    """Correct tracks from frame 0. Without `flow`, they are lost and stay in place."""
    flags = np.ones(paths.shape[:2], bool) if visible is None else visible
    arrays = np.float32(2 * paths), flags, flags * 1.0, flags * 1.0, flags * 0.0 + sigma
    queries, size = np.zeros((len(paths), 3), np.float32), store.video_size
    tracks = Tracks(*arrays, queries, size, Timeline.uniform(NUM_FRAMES))
    confidence = np.full((len(xy), NUM_FRAMES), 0.05 if flow is None else 0.98)
    selected = Selection(
        np.repeat(xy[:, None], NUM_FRAMES, 1) if flow is None else flow.copy(),
        confidence,
        confidence.copy(),
        np.full_like(confidence, 10 if flow is None else 0.1),
        np.zeros(confidence.shape, np.uint8),
    )
    ImportedStep(tracks, store).refine(FrameQueries(np.zeros(len(xy), int), xy), selected)
    return selected


def add_errors(paths):
    rng = np.random.default_rng(1)
    outliers = rng.random((*paths.shape[:2], 1)) < 0.1
    return paths + rng.normal(size=paths.shape) * np.where(outliers, 20, 1)


def distance(first, second):
    return np.linalg.norm(first - second, axis=-1)


def test_lost_points_are_recovered_more_accurately_than_the_tracker(store):
    xy = scatter(40, 25, 70, seed=2)
    result = correct(store, add_errors(spin(scatter(600))), xy)
    error = distance(result.xy, spin(xy))[:, 1:]
    assert np.median(error) < 1 and error.max() < 4  # the tracker's median is 1.2
    assert (result.confidence[:, 1:] > 0.3).mean() > 0.9
    assert (error < 3 * result.sigma[:, 1:]).mean() > 0.85


def test_noise_and_outliers_leave_confident_flow_alone(store):
    xy = scatter(40, 25, 70, seed=2)
    result = correct(store, add_errors(spin(scatter(600))), xy, flow=spin(xy))
    assert distance(result.xy, spin(xy)).max() < 0.15


def test_a_result_does_not_depend_on_the_other_queries(store):
    paths, xy = add_errors(spin(scatter(200))), scatter(9, seed=2)
    together, alone = correct(store, paths, xy), correct(store, paths, xy[4:5])
    np.testing.assert_allclose(together.xy[4:5], alone.xy, atol=1e-4)


def test_motions_are_not_mixed_across_a_boundary(store):
    def move(xy):
        return xy[:, None] + np.where(xy[:, :1] < 48, 3, -3)[..., None] * np.outer(TIMES, [0, 1])

    xy = np.column_stack([np.linspace(44, 52, 20), np.full(20, 48)]).astype(np.float32)
    shift = (correct(store, move(scatter(600)), xy).xy - xy[:, None])[:, -1, 1]
    np.testing.assert_allclose(np.abs(shift), 21, atol=1)
    assert shift[0] > 0 > shift[-1]


def test_a_single_track_gives_its_own_point_but_not_a_distant_one(store):
    xy = np.array([[20, 20], [80, 80]], np.float32)
    result = correct(store, spin(xy[:1]), xy, visible=TIMES[None] != 4)
    assert distance(result.xy[0], spin(xy)[0])[TIMES != 4].max() < 0.1
    assert (result.visibility[0, 1:] > 0.5).tolist() == (TIMES[1:] != 4).tolist()
    assert result.confidence[1].max() < 0.1


def test_a_point_continues_through_spans_that_share_rows(store):
    first, second, third = (spin(scatter(400, seed=seed)) for seed in range(3))
    paths = np.concatenate([np.where(TIMES[:, None] < 4, first, third), second])
    covered = np.repeat([TIMES != 4, (TIMES >= 2) & (TIMES <= 6)], 400, 0)
    xy = scatter(10, 35, 60, seed=5)
    result = correct(store, paths, xy, visible=covered, sigma=np.where(covered, 0.5, np.inf))
    assert distance(result.xy, spin(xy)).max() < 1.5
