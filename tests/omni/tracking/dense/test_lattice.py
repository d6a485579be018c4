"""The choice between a lattice and sparse queries, by the number of points that each tracks."""

import math

import numpy as np
import pytest

from omni.geometry.region import Region
from omni.tracking.dense.lattice import choose_cell_side


def count_tracked(extent, stride):
    """Count the points that pass through the steps for a grid over a frame."""
    size = tuple(round(side * min(1, 256 / min(extent))) for side in extent)
    spacing = choose_cell_side(Region(extent, (0, 0), extent, size), stride) or stride
    return math.prod(extent) / spacing**2


@pytest.mark.parametrize(
    "extent",
    [(48, 64), (192, 256), (256, 256), (480, 854), (1280, 720), (1080, 1920), (2160, 3840)],
)
def test_a_coarser_grid_never_tracks_more_points(extent):
    counts = [count_tracked(extent, stride) for stride in range(1, 65)]
    assert (np.diff(counts) <= 0).all()
    assert counts[-1] == math.prod(extent) / 64**2, "the coarsest grids are sparse queries"


def test_every_fourth_pixel_of_480p_takes_less_than_half_the_points_of_all_pixels():
    assert count_tracked((480, 854), 4) < count_tracked((480, 854), 1) / 2
