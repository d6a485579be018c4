import numpy as np
import pytest

from omni.geometry.coords import pixel_centers
from omni.storage.codec import PairMaps, upsample_map

PAIRS = np.array([[0, 1], [1, 0], [0, 4], [4, 0]])


@pytest.mark.parametrize("size", [(6, 8), (7, 9), (1, 5), (2, 1)])
def test_non_adjacent_pairs_are_subsampled(size):
    full_maps = np.random.default_rng(0).integers(0, 99, (len(PAIRS), *size, 2))
    maps = PairMaps(np.zeros((PairMaps.layout(PAIRS, size)[-1], 2), int), PAIRS, size)
    for k, values in enumerate(full_maps):
        maps[k] = values
    for k, stored in enumerate(maps):
        expected = full_maps[k] if k < 2 else full_maps[k][::2, ::2]
        np.testing.assert_array_equal(stored, expected)


def test_upsampling_is_linear_and_replicates_border():
    size = 7, 10
    plane = pixel_centers(size) @ np.array([[0.3, -0.2], [0.1, 0.5]], np.float32)
    upsampled = upsample_map(plane[::2, ::2], size)
    np.testing.assert_allclose(upsampled[:, :9], plane[:, :9], atol=1e-5)
    np.testing.assert_allclose(upsampled[:, 9], upsampled[:, 8], atol=1e-5)
