"""Extract the pretrained features from which the appearance model of a video is learned.

DINOv2 recognizes a part in any pose, and ResNet-18 tells it from its neighbors. Neither is used as
it is: `omni.correspondences.appearance` learns which of their channels matter in a video.
"""

import math
from typing import NamedTuple

import numpy as np
from torch import Tensor

from omni.preprocess.pretrained.dinov2 import MAX_PATCHES, DinoV2
from omni.preprocess.pretrained.resnet import CELL_SIDE_PX, ResNet
from omni.preprocess.pretrained.weights import Weights

__all__ = ["NUM_CHANNELS", "Backbone", "Features", "plan_cells"]

NUM_CHANNELS = 128
"""Number of channels to which the features are reduced. The time of a search grows with it."""

SHORT_SIDE_CELLS = 60
"""Fine cells along the short side of a frame, unless that would more than double its size."""

CELLS_PER_PATCH = 2.7
"""Side of a patch of DINOv2, in fine cells. Smaller patches find no more points."""


class Features(NamedTuple):
    """Two maps that cover one frame.

    Attributes:
        coarse: (C1, r1, c1) features of DINOv2.
        fine: (C2, r, c) features of ResNet-18, in the cells of `plan_cells`.
    """

    coarse: Tensor
    fine: Tensor


class Backbone:
    """Both networks on a torch device.

    Raises:
        OmniError: Some weights are unreadable or belong to another network.
    """

    def __init__(self, dinov2: Weights, resnet: Weights, device: str):
        self._coarse = DinoV2(dinov2, device)
        self._fine = ResNet(resnet, device)

    def extract(self, image: np.ndarray) -> Features:
        """Return the float16 features of an (H, W, 3) uint8 RGB frame, on the device."""
        cells = plan_cells(image.shape[:2])
        rows, columns = (max(1, round(count / CELLS_PER_PATCH)) for count in cells)
        return Features(
            coarse=self._coarse.extract_layers(image, (rows, columns)).half(),
            fine=self._fine.extract_layers(image, cells).half(),
        )


def plan_cells(size: tuple[int, int]) -> tuple[int, int]:
    """Return the rows and columns of the fine features of frames of `size` (H, W).

    >>> plan_cells((1080, 1920)), plan_cells((64, 96))
    ((60, 107), (16, 24))
    """
    cells_per_pixel = min(
        SHORT_SIDE_CELLS / min(size),
        2 / CELL_SIDE_PX,
        CELLS_PER_PATCH * math.sqrt(MAX_PATCHES / math.prod(size)),
    )
    rows, columns = (max(1, round(cells_per_pixel * side)) for side in size)
    return rows, columns
