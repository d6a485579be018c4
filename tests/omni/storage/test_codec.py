import numpy as np
import pytest

from omni.geometry.coords import pixel_centers
from omni.storage.codec import PairMaps, upsample_map

PAIRS = np.array([[0, 1], [1, 0], [0, 4], [4, 0]])


@pytest.mark.parametrize("size", [(6, 8), (7, 9), (1, 5), (2, 1)])
def test_maps_of_far_pairs_keep_every_second_row_and_column(size):
    every = np.random.default_rng(0).integers(0, 99, (len(PAIRS), *size, 2))
    maps = PairMaps(np.zeros((PairMaps.layout(PAIRS, size)[-1], 2), int), PAIRS, size)
    for k, values in enumerate(every):
        maps[k] = values
    for k, kept in enumerate(maps):
        expected = every[k] if k < 2 else every[k][::2, ::2]
        np.testing.assert_array_equal(kept, expected)


def test_between_the_pixels_kept_a_map_is_linear_and_beyond_the_last_one_constant():
    size = 7, 10
    plane = pixel_centers(size) @ np.array([[0.3, -0.2], [0.1, 0.5]], np.float32)
    found = upsample_map(plane[::2, ::2], size)
    np.testing.assert_allclose(found[:, :9], plane[:, :9], atol=1e-5)
    np.testing.assert_allclose(found[:, 9], found[:, 8], atol=1e-5)
