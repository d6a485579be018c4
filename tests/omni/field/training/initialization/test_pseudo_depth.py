"""Bands and their order, from exact tracks of squares that cross a panning background."""

import numpy as np
import pytest
import torch

from omni.config import Config, ModelConfig
from omni.correspondences.long_tracks import LongTracks
from omni.field.training.initialization.pseudo_depth import estimate_pseudo_depth
from omni.geometry.coords import inside, pixel_centers

SIZE, TIMES = (64, 96), np.arange(12)
CENTERS = np.array([(20, 28), (76, 36), (48, 32)])
VELOCITIES = np.array([(4, 0), (-4, 0), (0, 1)])
RADII = np.array([14, 14, 1000])
BACKGROUND = 2


def find_surface(xy, t, order):
    """Return the first of the surfaces `order` that covers each position (..., 2)."""
    offsets = (xy - CENTERS[k] - np.expand_dims(t, -1) * VELOCITIES[k] for k in order)
    covers = [np.abs(offset).max(-1) < RADII[k] for offset, k in zip(offsets, order, strict=True)]
    return np.take(order, np.argmax(covers, 0))


def make_scene(order):
    """Return the tracks, the frames, and the surfaces of the pixels (T, h, w) and the tracks."""
    rng, pixels = np.random.default_rng(0), pixel_centers(SIZE)
    surfaces = np.stack([find_surface(pixels, t, order) for t in TIMES])
    start, xy = rng.choice(TIMES, (900, 1)), rng.uniform(0, SIZE[::-1], (900, 1, 2))
    surface = find_surface(xy, start, order)
    paths = xy + (TIMES - start)[..., None] * VELOCITIES[surface]
    visible = inside(paths, SIZE) & (find_surface(paths, TIMES, order) == surface)
    arrays = paths, np.where(TIMES == start, 0.25, 0.3), visible
    source = torch.zeros(visible.shape, dtype=torch.uint8)
    tensors = [torch.from_numpy(np.float32(values)) for values in arrays]
    tracks = LongTracks(
        *tensors, source, torch.zeros(visible.shape), tensors[2], torch.arange(len(visible))
    )
    return tracks, 255 * np.eye(3, dtype=np.uint8)[surfaces], surfaces, surface[:, 0]


@pytest.mark.parametrize("order", [(0, 1, BACKGROUND), (1, 0, BACKGROUND)])
def test_groups_that_move_differently_get_bands_in_the_order_of_their_occlusions(order):
    tracks, frames, _, surface = make_scene(order)
    result = estimate_pseudo_depth(tracks, frames, None, Config())
    assert [list(knots) for knots in result.knots] == [[0], [1], [2]], "planes need one knot"
    assert (np.take(order, result.depth.astype(int)) == surface).mean() > 0.98
    assert [group.label for group in result.groups] == [0, 0, 0]


def test_bands_carry_the_labels_of_their_objects():
    tracks, frames, surfaces, _ = make_scene((1, 0, BACKGROUND))
    result = estimate_pseudo_depth(tracks, frames, np.uint8([5, 9, 0])[surfaces], Config())
    assert [group.label for group in result.groups] == [9, 5, 0]


def test_a_single_band_puts_the_occluder_in_front_by_its_parallax():
    tracks, frames, _, surface = make_scene((0, BACKGROUND))
    config = Config(model=ModelConfig(bands=1, band_knots=4))
    result = estimate_pseudo_depth(tracks, frames, None, config)
    assert result.knots == [range(4)]
    assert np.median(result.depth[surface == 0]) < 1 < 2 < np.median(result.depth[surface != 0])
