import numpy as np
import pytest

from omni.geometry.affine_motion import GlobalAffineMotion
from omni.geometry.coords import denormalize, normalize, pixel_centers
from omni.preprocess.global_motion import estimate_global_motion
from omni.storage.codec import Consistency

SIZE, NUM_FRAMES, THRESHOLD = (48, 64), 5, 1.5
MIDDLE = NUM_FRAMES // 2


def pose(t):
    """Return the pan and zoom from the middle frame to frame `t`, in normalized coordinates."""
    offset = t - MIDDLE
    return np.array(
        [[1 + 0.04 * offset, 0, 0.1 * offset], [0, 1 + 0.04 * offset, 0.06 * offset**2], [0, 0, 1]]
    )


def background_flow(source, target):
    xy = pixel_centers(SIZE).astype(np.float64)
    step = pose(target) @ np.linalg.inv(pose(source))
    moved = normalize(xy, SIZE) @ step[:2, :2].T + step[:2, 2]
    return denormalize(moved, SIZE) - xy


def add_outliers(flow, rng):
    """Replace 30% of the flow vectors with random ones."""
    outlier = rng.uniform(size=SIZE) < 0.3
    return np.where(outlier[..., None], rng.uniform(-12, 12, flow.shape), flow)


def add_moving_object(flow, rng):
    """Add an independently moving object that covers 30% of the frame."""
    moved = flow.copy()
    moved[8:40, 20:49] += (2.5, -1.5)
    return moved


@pytest.fixture
def make_store(write_store, tmp_path):
    def make(corrupt):
        rng = np.random.default_rng(0)
        pairs = [(i, j) for i in range(NUM_FRAMES) for j in (i - 1, i + 1) if 0 <= j < NUM_FRAMES]
        all_true, all_false = np.ones(SIZE, bool), np.zeros(SIZE, bool)
        reliable = {pair: Consistency(np.zeros(SIZE), all_false, all_true) for pair in pairs}
        flows = {pair: corrupt(background_flow(*pair), rng) for pair in pairs}
        frames = np.zeros((NUM_FRAMES, *SIZE, 3), np.uint8)
        return write_store(tmp_path, frames, pairs, flows, reliable)

    return make


def corner_error(motion):
    """Return the largest error, in pixels, of the frame corners mapped to the middle frame."""
    corners = np.array([[-1, -1, 1], [1, -1, 1], [-1, 1, 1], [1, 1, 1]], dtype=float)
    errors = []
    for t, matrix in enumerate(motion):
        true = corners @ np.linalg.inv(pose(t))[:2].T
        errors.append(np.abs((corners @ matrix.T - true) * (SIZE[1] / 2, SIZE[0] / 2)).max())
    return max(errors)


@pytest.mark.parametrize(
    "corrupt, tolerance",
    [(lambda flow, rng: flow, 0.05), (add_outliers, 0.1), (add_moving_object, 0.25)],
)
def test_global_motion_recovers_pan_and_zoom_despite_30_percent_outliers(
    make_store, corrupt, tolerance
):
    motion = estimate_global_motion(make_store(corrupt), THRESHOLD)
    assert motion.shape == (NUM_FRAMES, 2, 3) and motion.dtype == np.float32
    assert np.allclose(motion[MIDDLE], np.eye(3)[:2])
    assert corner_error(np.tile(np.eye(3)[:2], (NUM_FRAMES, 1, 1))) > 2, "there is motion to find"
    assert corner_error(motion) < tolerance


def test_positions_stay_accurate_under_unbounded_zoom(write_store, tmp_path):
    count, xy = 200, pixel_centers(SIZE)
    pairs = [(i, j) for i in range(count) for j in (i - 1, i + 1) if 0 <= j < count]
    flows = {(i, j): (xy - (40, 20)) * (1.2 ** (j - i) - 1) for i, j in pairs}
    store = write_store(tmp_path, np.zeros((count, *SIZE, 3), np.uint8), pairs, flows)
    camera, path = (
        GlobalAffineMotion(estimate_global_motion(store, THRESHOLD), SIZE),
        np.full((1, count, 2), 9.3),
    )
    stable = camera.stabilize(path).astype(np.float32)
    assert np.abs(camera.restore(stable, np.arange(count)) - path).max() < 0.01


def test_flows_without_a_reliable_pixel_give_the_identity(write_store, tmp_path):
    pairs = [(0, 1), (1, 0)]
    all_false = np.zeros(SIZE, bool)
    invalid = {pair: Consistency(np.zeros(SIZE), all_false, all_false) for pair in pairs}
    flows = {pair: background_flow(*pair) for pair in pairs}
    store = write_store(tmp_path, np.zeros((2, *SIZE, 3), np.uint8), pairs, flows, invalid)
    assert np.array_equal(
        estimate_global_motion(store, THRESHOLD), np.tile(np.eye(3)[:2], (2, 1, 1))
    )


def test_cache_is_keyed_by_flow_and_threshold(make_store):
    store = make_store(add_outliers)
    motion, file = estimate_global_motion(store, THRESHOLD), store.folder / "motion.npz"
    store.flow.values[:] = 0  # in memory only; recomputing now gives the identity
    assert np.array_equal(estimate_global_motion(store, THRESHOLD), motion)
    written, identity = file.read_bytes(), np.tile(np.eye(3)[:2], (NUM_FRAMES, 1, 1))
    assert np.allclose(estimate_global_motion(store, 2 * THRESHOLD), identity, atol=1e-6)
    file.write_bytes(written[:-40])
    assert np.allclose(estimate_global_motion(store, THRESHOLD), identity, atol=1e-6)
    file.write_bytes(written)
    store.manifest["stages"]["flow"]["key"] = "other"
    assert np.allclose(estimate_global_motion(store, THRESHOLD), identity, atol=1e-6)


@pytest.mark.parametrize("value", [np.nan, "text", 0])
def test_invalid_cache_is_recomputed(make_store, value):
    store = make_store(add_outliers)
    motion, file = estimate_global_motion(store, THRESHOLD), store.folder / "motion.npz"
    with np.load(file) as cached:
        arrays = dict(cached) | {"maps": np.full(motion.shape, value)}
    np.savez(file, **arrays)
    assert np.array_equal(estimate_global_motion(store, THRESHOLD), motion)
