"""The state of a query between its steps and between windows.

Shapes: N queries. Positions are in processing pixels.
"""

from dataclasses import dataclass
from typing import Self

import torch
from torch import Tensor

from omni.correspondences.contradiction import QueryColors
from omni.geometry.records import ArrayRecord
from omni.tracking.errors.rivals import Departures
from omni.tracking.extrapolation import Extrapolation
from omni.tracking.interface import Origins
from omni.tracking.refinement.refiner import Templates
from omni.tracking.small_objects.tracker import Pursuits

__all__ = ["Exit", "Points"]


@dataclass
class Exit(ArrayRecord):
    """The state in which refinement leaves a window at one of its two ends.

    Recording it saves a second refinement when the points are handed over to the next window.

    Attributes:
        templates: Templates of the points at that end.
        is_reached: (N,) mask of the points that have been refined up to that end. The templates of
            the others are placeholders.
    """

    templates: Templates
    is_reached: Tensor

    @classmethod
    def make_pending(cls, origins: Origins) -> Self:
        """Create an exit that none of the points has reached."""
        templates = Templates.at_queries(origins.frame, origins.xy)
        # These share memory with the origins, which `record` must not overwrite.
        copies = Templates.concatenate([templates])
        return cls(copies, torch.zeros_like(origins.time, dtype=torch.bool))

    def record(self, templates: Templates) -> None:
        """Store the templates of all points in place, so that a slice updates its whole batch."""
        self.templates.assign(slice(None), templates)
        self.is_reached.fill_(True)


@dataclass
class Points[TrackerState: ArrayRecord](ArrayRecord):
    """Queries that have reached a window.

    A `subset` by a slice shares the exits of the whole batch. Any other index copies them, so that
    the handover of the batch has to refine the window again.

    Attributes:
        origins: Times of the queries, and their positions in the nearest frames.
        miss: (N, 2) offsets of the queries from the tracks of their origins. They are 0 unless a
            query lies between two frames; see `omni.tracking.subframe`.
        origin_sigma: (N,) standard deviations of the origins, which are 0 in the same case.
        extrapolation: How far the origins are from any texture that measures their motion.
        colors: The appearance of the origins.
        departures: How the other answers leave their tracks.
        state: State of the `WindowTracker` in this window.
        forward_exit: State of the refinement in the window's last frame.
        backward_exit: State of the refinement in its first frame.
        entry_templates: Templates with which refinement enters the window. None in the home
            window, and without refinement.
        pursuits: Pursuits of the small objects under the queries, if such objects are tracked.
    """

    origins: Origins
    miss: Tensor
    origin_sigma: Tensor
    extrapolation: Extrapolation
    colors: QueryColors
    departures: Departures
    state: TrackerState
    forward_exit: Exit
    backward_exit: Exit
    entry_templates: Templates | None = None
    pursuits: Pursuits | None = None
