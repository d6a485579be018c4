"""The map of where tracking needs more than flow; `omni.correspondences.trouble` makes it."""

import math
from enum import IntFlag

__all__ = ["Need", "plan_need_cells"]

SHORT_SIDE_CELLS = 64
"""Cells of the map along the short side of a frame, unless that has fewer pixels."""


class Need(IntFlag):
    """The bits of a cell.

    Attributes:
        MOVING: Something moves against the scene. It needs nothing yet.
        TROUBLED: Flow loses many of the points here. They need the appearance model.
        UNSTABLE: It loses yet more of a subject, or cannot be trusted on it. That needs a mask.
        PLAIN: Flow moves a plain area that may be at rest. It needs the masks of the surfaces.
    """

    MOVING = 1
    TROUBLED = 2
    PLAIN = 4
    UNSTABLE = 8


def plan_need_cells(size: tuple[int, int]) -> tuple[int, int]:
    """Return the rows and columns of the map, for frames of `size` (h, w).

    >>> plan_need_cells((256, 455)), plan_need_cells((48, 64))
    ((64, 114), (48, 64))
    """
    scale = min(1, SHORT_SIDE_CELLS / min(size))
    return math.ceil(scale * size[0]), math.ceil(scale * size[1])
