"""How the candidates for a hole are joined."""

import numpy as np

from omni.apps.shared.inpainting.known_objects import Hole
from omni.apps.shared.inpainting.mosaic import Mosaic
from omni.apps.shared.views.footage import Footage
from omni.apps.shared.views.view import View


def make_hole(count):
    """Return gray frames and their masks, of which the second has a hole."""
    frames = np.full((count, 60, 60, 3), 100, np.uint8)
    frames[:, :5] = 200
    masks = np.zeros((count, 60, 60), np.uint8)
    masks[1, 15:45, 15:45] = 1
    footage = Footage(frames, masks.__getitem__, np.zeros(count))
    return frames, masks, Hole(footage, 1, cells=footage.get_masked(1))


def test_candidates_fade_into_each_other_without_showing_the_masked_object():
    frames, masks, hole = make_hole(3)
    frames[0, 15:45, 15:45] = 60
    frames[2, 15:45, 15:45] = 140
    masks[0, 36:45, 30:45] = 1
    frames[0, 36:45, 30:45] = 255
    mosaic = Mosaic(hole)
    for source, visible in ((0, hole.grid[..., 0] < 30), (2, hole.grid[..., 0] > 27)):
        mosaic.add(View(hole, source, hole.grid, visible=visible))
    image, rendered, _ = mosaic.render()
    assert rendered[hole.cells].all()
    assert image[25, [20, 40], 0].round().tolist() == [60, 140]
    assert np.diff(image[25, 20:40, 0]).max() < 50
    assert image[10:].max() < 141


def test_a_post_that_one_view_misplaces_is_not_doubled():
    frames, _, hole = make_hole(4)
    frames[[0, 3], 18:42, 24:27] = frames[2, 18:42, 33:36] = 0
    mosaic = Mosaic(hole)
    for source in (0, 2, 3):
        mosaic.add(View(hole, source, hole.grid))
    image = mosaic.render()[0]
    assert image[22:38, 24:27].max() < 5 and image[22:38, 30:40].min() > 95
