import numpy as np
import pytest
import torch

from omni.field.motion_layers import find_layers
from omni.field.sampling import LongTracks
from omni.geometry.coords import normalize, pixel_centers
from omni.runtime.threads import torch_threads
from omni.storage.codec import Consistency

SIZE = (48, 64)
FRAMES = 8
LAYERS = 3
CELLS = 16
PATCH = slice(10, 26), slice(8, 24)
IDENTITY_MOTION = np.tile(np.eye(3)[:2], (FRAMES, 1, 1))


def patch_offset(t):
    """Return the displacement of the patch since the first frame, in pixels."""
    return np.array([3.0, 1.0]) * t


def is_on_patch(t, xy):
    """Return whether pixel positions (..., 2) lie on the patch in frame t."""
    x, y = np.moveaxis(xy - patch_offset(t), -1, 0)
    return (y > PATCH[0].start) & (y < PATCH[0].stop) & (x > PATCH[1].start) & (x < PATCH[1].stop)


@pytest.fixture
def store(write_store, tmp_path):
    pairs = [(i, j) for i in range(FRAMES) for j in (i - 4, i - 1, i + 1, i + 4) if 0 <= j < FRAMES]
    yes, no = np.ones(SIZE, bool), np.zeros(SIZE, bool)
    consistency = {pair: Consistency(np.zeros(SIZE), no, yes) for pair in pairs}
    on = [is_on_patch(t, pixel_centers(SIZE))[..., None] for t in range(FRAMES)]
    flows = {(i, j): np.where(on[i], patch_offset(j) - patch_offset(i), 0.0) for i, j in pairs}
    frames = np.zeros((FRAMES, *SIZE, 3), np.uint8)
    return write_store(tmp_path, frames, pairs, flows, consistency)


def make_tracks(stride=2, occluded=()):
    """Create exact tracks of a grid, with the patch not visible in the `occluded` frames."""
    start = pixel_centers(SIZE, stride).reshape(-1, 2)
    patch = is_on_patch(0, start)
    path = start[:, None] + patch[:, None, None] * np.stack(
        [patch_offset(t) for t in range(FRAMES)]
    )
    visible = np.ones(path.shape[:2], np.float32)
    for t in occluded:
        visible[patch, t] = 0
    path, visible = torch.from_numpy(path).float(), torch.from_numpy(visible)
    return LongTracks(path, torch.ones_like(visible), visible)


def noisy_tracks():
    noisy = make_tracks(occluded=(5,))
    noisy.xy.add_(0.2 * torch.randn(noisy.xy.shape, generator=torch.Generator().manual_seed(0)))
    return noisy


@pytest.mark.parametrize("occluded", [(), (5,)])
def test_a_moving_patch_gets_its_own_layer_despite_occlusion(store, occluded):
    maps, labels = find_layers(
        store, IDENTITY_MOTION, make_tracks(occluded=occluded), LAYERS, CELLS
    )
    cells = pixel_centers((CELLS, CELLS)) * np.array(SIZE[::-1]) / CELLS
    for t in set(range(FRAMES)) - set(occluded):
        agree = (labels[t] < labels[t].max()) == is_on_patch(t, cells)
        assert agree.mean() > 0.95
    nearest = maps[labels[0].min()]
    expected = (
        normalize(
            patch_offset(FRAMES // 2) - np.stack([patch_offset(t) for t in range(FRAMES)]), SIZE
        )
        + 1
    )
    np.testing.assert_allclose(nearest[:, :, 2], expected, atol=0.02)
    np.testing.assert_allclose(maps[:, :, :, :2] - np.eye(2), 0, atol=0.05)


def test_too_few_tracks_give_a_single_static_layer(store):
    few = make_tracks(stride=32)
    maps, labels = find_layers(store, IDENTITY_MOTION, few, len(few.xy), CELLS)
    assert (labels == len(few.xy) - 1).all()
    np.testing.assert_array_equal(maps, np.broadcast_to(np.eye(3)[:2], maps.shape))


def test_frames_without_tracks_give_finite_transforms(store):
    interrupted = make_tracks()
    interrupted.visible[:, 3:5] = 0
    maps, labels = find_layers(store, IDENTITY_MOTION, interrupted, LAYERS, CELLS)
    assert np.isfinite(maps).all() and labels.max() < LAYERS


def test_layers_do_not_depend_on_the_block_size(store, monkeypatch):
    noisy = noisy_tracks()
    drifting = IDENTITY_MOTION + np.arange(FRAMES)[:, None, None] * 0.01
    maps, labels = find_layers(store, drifting, noisy, LAYERS, CELLS)
    monkeypatch.setattr("omni.field.motion_layers.BLOCK_FRAMES", 3)
    in_blocks = find_layers(store, drifting, noisy, LAYERS, CELLS)
    np.testing.assert_allclose(in_blocks[0], maps, atol=1e-6)
    np.testing.assert_array_equal(in_blocks[1], labels)


def test_layers_do_not_depend_on_the_number_of_threads(store, monkeypatch):
    monkeypatch.setattr("omni.field.motion_layers.BLOCK_FRAMES", 2)
    results = []
    for count in (1, 3):
        with torch_threads(count):
            results.append(find_layers(store, IDENTITY_MOTION, noisy_tracks(), LAYERS, CELLS))
    for serial, parallel in zip(*results, strict=True):
        np.testing.assert_array_equal(serial, parallel)


def test_occluded_positions_are_ignored(store):
    corrupted = noisy_tracks()
    corrupted.xy[corrupted.visible == 0] = 1e4
    expected, actual = (
        find_layers(store, IDENTITY_MOTION, t, LAYERS, CELLS) for t in (noisy_tracks(), corrupted)
    )
    for expected_array, actual_array in zip(expected, actual, strict=True):
        np.testing.assert_array_equal(expected_array, actual_array)
