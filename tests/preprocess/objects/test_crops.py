"""The crop in which SAM 2 fills in the masks of known objects."""

import numpy as np
import torch

from omni.preprocess.objects.crops import plan_crop
from omni.preprocess.objects.regions import FrameMask, measure_iou
from omni.preprocess.objects.segmenter import Segmenter
from omni.preprocess.pretrained.sam2 import Sam2
from omni.preprocess.pretrained.weights import find_weights

SIZE = 256, 456
FRAMES = list(range(10, 19))


def draw_disk(x, y, radius=25):
    rows, columns = np.indices(SIZE)
    return np.hypot(columns - x, rows - y) < radius


def test_it_follows_an_object_to_the_border_and_through_an_occlusion():
    disks = {t: draw_disk(10 + 50 * (t - 10), 230) for t in FRAMES}
    masks = {10: disks[10][::2, ::2], 14: np.zeros((128, 228), bool), 18: disks[18][::2, ::2]}
    crop = plan_crop([masks], FRAMES, SIZE)
    assert crop.extent.prod() < 0.1 * np.prod(SIZE)
    assert all(crop.cut(t, disk).sum() == disk.sum() for t, disk in disks.items())


def test_there_is_none_for_large_or_distant_objects_or_a_small_input():
    def plan(*disks, size=SIZE):
        return plan_crop([dict.fromkeys((10, 18), disk) for disk in disks], FRAMES, size)

    assert plan(draw_disk(50, 50)) is not None
    assert plan(draw_disk(228, 128, radius=120)) is None
    assert plan(draw_disk(50, 50), draw_disk(400, 200)) is None
    assert plan(draw_disk(50, 50), size=(96, 170)) is None
    assert plan() is None


def test_masks_from_a_crop_lie_in_the_whole_frame(sam2):
    disks = [draw_disk(300 + 20 * t, 60 + 10 * t) for t in range(3)]
    frames = np.where(np.array(disks)[..., None], (200, 40, 30), (60, 90, 70)).astype(np.uint8)
    path = find_weights("sam2").path
    segmenter = Segmenter(frames, lambda side: Sam2(path, torch.device("cpu"), side))
    segmenter.crop = plan_crop([{0: disks[0], 2: disks[2]}], [0, 1, 2], SIZE)
    masks = segmenter.follow_both_ways(FrameMask(0, disks[0]), [0, 1])
    assert measure_iou(masks[1], disks[1]) > 0.9
