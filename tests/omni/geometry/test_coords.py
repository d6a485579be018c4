import numpy as np
import pytest
import torch
from hypothesis import given
from hypothesis import strategies as st

from omni.geometry.coords import (
    denormalize,
    grid_queries,
    inside,
    normalize,
    pixel_centers,
    processing_size,
    rescale,
)

SIZE = (24, 32)
CORNERS = [[0.0, 0.0], [32.0, 0.0], [0.0, 24.0], [32.0, 24.0]]


@pytest.mark.parametrize("kind", [np.array, torch.tensor])
def test_frame_corners_are_exactly_plus_minus_one(kind):
    expected = [[-1, -1], [1, -1], [-1, 1], [1, 1]]
    assert normalize(kind(CORNERS), SIZE).tolist() == expected
    assert denormalize(kind(expected), SIZE).tolist() == CORNERS
    assert type(normalize(kind(CORNERS), SIZE)) is type(kind([0]))


@given(st.floats(-100, 100), st.floats(-100, 100), st.integers(1, 500), st.integers(1, 500))
def test_normalize_and_rescale_round_trip(x, y, height, width):
    xy, size = np.array([x, y]), (height, width)
    assert np.allclose(denormalize(normalize(xy, size), size), xy, atol=1e-9)
    assert np.allclose(rescale(rescale(xy, size, (7, 9)), (7, 9), size), xy, atol=1e-9)


def test_pixel_centers_are_cell_centers():
    centers = pixel_centers(SIZE)
    assert centers.shape == (24, 32, 2) and centers[3, 5].tolist() == [5.5, 3.5]
    strided = pixel_centers((8, 12), stride=4)
    assert strided[..., 0].tolist() == [[2, 6, 10]] * 2 and strided[0, 0, 1] == 2


def test_queries_are_time_row_column():
    queries = grid_queries((8, 12), 2.5, 4)
    assert queries.shape == (6, 3) and queries[1].tolist() == [2.5, 2, 6]


def test_inside_includes_edges():
    points = np.array([*CORNERS, [-0.01, 5], [5, 24.01], [32.01, 5]])
    assert inside(points, SIZE).tolist() == [True] * 4 + [False] * 3


def test_processing_size_shrinks_large_and_enlarges_small_frames():
    assert processing_size((480, 854), 240) == (240, 427)
    assert processing_size((854, 480), 240) == (427, 240)
    assert processing_size((480, 854), 0) == processing_size((480, 854), 1000) == (480, 854)
    assert processing_size((240, 320), 256) == (240, 320)
    assert processing_size((160, 120), 256) == processing_size((160, 120), 1000) == (320, 240)
    assert processing_size((180, 240), 384) == (256, 341)
    assert processing_size((180, 240), 200) == processing_size((180, 240), 0) == (180, 240)
    assert processing_size((1, 5000), 1) == (1, 5000)
