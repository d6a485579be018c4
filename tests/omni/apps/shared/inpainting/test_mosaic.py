"""How the candidates for a hole are joined."""

import numpy as np

from omni.apps.shared.inpainting.footage import Footage, Hole, HoleAlignment
from omni.apps.shared.inpainting.mosaic import Mosaic
from omni.geometry.region import Region


def test_candidates_fade_into_each_other_without_showing_the_masked_object():
    frames = np.full((3, 60, 60, 3), 100, np.uint8)
    masks = np.zeros((3, 60, 60), np.uint8)
    masks[1, 15:45, 15:45] = 1
    frames[0, 15:45, 15:45] = 60
    frames[2, 15:45, 15:45] = 140
    masks[0, 36:45, 30:45] = 1
    frames[0, 36:45, 30:45] = 255
    footage = Footage(frames, masks, Region((60, 60), (0, 0), (60, 60), (60, 60)), None)
    hole = Hole(footage, 1, np.s_[0:60, 0:60], footage.get_masked(1))
    mosaic = Mosaic(hole)
    is_left = hole.grid[..., 0] < 29
    for source, visible in ((0, is_left), (2, ~is_left)):
        mosaic.add_sources([HoleAlignment(source, hole.grid, visible, False)], hole.cells)
    image, rendered, _ = mosaic.render()
    assert rendered[hole.cells].all()
    assert image[25, [20, 40], 0].round().tolist() == [60, 140]
    assert np.diff(image[25, 20:40, 0]).max() < 50
    assert image.max() < 141
