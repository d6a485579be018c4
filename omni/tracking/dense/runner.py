"""Track the pixels of a frame strip by strip, by taking only their nodes through the steps.

Shapes: N pixels, M times. Queries are (t, y, x) in original pixels.
"""

from collections.abc import Iterator, Sequence
from dataclasses import replace
from itertools import pairwise

import numpy as np
from torch import Tensor

from omni.runtime.threads import map_on_device
from omni.tracking.dense.blending import PixelBlend
from omni.tracking.dense.lattice import Lattice
from omni.tracking.dense.node_motion import NodeMotion
from omni.tracking.dense.strips import Strip, StripBuilder
from omni.tracking.interface import TrackEstimate
from omni.tracking.resampling import Resampler
from omni.tracking.schedule import Block
from omni.tracking.sparse import SparseRunner
from omni.tracking.trackers.field_alone import FieldAloneTracker

__all__ = ["DenseRunner"]

MAX_STRIP_POSITIONS = 2**19
"""Number of nodes times frames of a window in one strip of rows."""

MAX_STRIP_PIXELS = 2**20
"""Number of pixels in one strip."""


class DenseRunner:
    """The `BatchRunner` of pixel grids. The state of a batch is a `Strip`.

    A result depends neither on the other points of a call nor on the other times. The points of a
    frame should be in row-major order, or else they form many small strips.

    Args:
        sparse: Tracks the nodes.
        lattice: The cells over the grids.
    """

    def __init__(self, sparse: SparseRunner, lattice: Lattice):
        self.steps = sparse.steps
        self._sparse = sparse
        self._lattice = lattice
        self._builder = StripBuilder(sparse, lattice)

        longest_window = max(len(span) for span in self.steps.tracker.windows.spans)
        max_cells = min(MAX_STRIP_POSITIONS // longest_window, MAX_STRIP_PIXELS // lattice.side**2)
        self._strip_height_px = max(1, max_cells // lattice.width) * lattice.side_px

    def split(self, queries: np.ndarray) -> Iterator[slice]:
        """Divide queries (N, 3) into strips, each of whole rows of cells in one frame."""
        if not len(queries):
            return
        time, y, _ = queries.T
        _, top = self.steps.store.region.corner
        strip_index = (y - top) // self._strip_height_px
        starts_strip = (np.diff(time) != 0) | (np.diff(strip_index) != 0)
        first_rows = np.flatnonzero(starts_strip) + 1
        for start, stop in pairwise([0, *first_rows.tolist(), len(queries)]):
            yield slice(start, stop)

    def start(self, queries: np.ndarray, home: int) -> Strip:
        """Start the nodes around the pixels (N, 3) of a strip."""
        return self._builder.build(queries, home)

    def hand_over(self, batch: Strip, window: int, successor: int) -> Strip:
        """Continue the nodes of a strip in the next window."""
        return replace(batch, nodes=self._sparse.hand_over(batch.nodes, window, successor))

    def track(
        self, batch: Strip, blocks: Sequence[Block], times: np.ndarray, check_appearance: bool
    ) -> Iterator[TrackEstimate]:
        """Track the nodes of a strip to times (M,), and return the pixels' tracks by block."""
        tracker = self.steps.tracker
        window = blocks[0].window
        node_tracks = self._sparse.track_points(batch.nodes, window, times, check_appearance)
        motion = NodeMotion(batch.node_xy, node_tracks, self.steps.store.size)
        # The field can map a pixel itself only from a whole frame, and within one window.
        is_mappable = window == blocks[0].home and float(batch.nodes.origins.time[0]).is_integer()

        def interpolate(block: Block) -> TrackEstimate:
            blend = PixelBlend(batch, block.rows_in_batch, motion, self._lattice)
            if is_mappable and isinstance(tracker, FieldAloneTracker):
                xy = _map_through_field(tracker, batch, block, blend, times)
            else:
                xy = blend.interpolate_positions()
            return blend.make_tracks(xy)

        return map_on_device(interpolate, blocks, tracker.device)


def _map_through_field(
    tracker: FieldAloneTracker, strip: Strip, block: Block, blend: PixelBlend, times: np.ndarray
) -> Tensor:
    """Return positions (N, M, 2) that are cycle consistent, which interpolated ones are not."""
    rows = block.rows_in_batch
    resampler = Resampler(tracker.windows.spans[block.home], times, tracker.device)
    in_frames = tracker.move_pixels(
        strip.nodes.state,
        block.home,
        anchor=blend.anchor,
        corners=strip.corners[strip.group[rows]],
        weight=blend.weight,
        xy=strip.xy[rows],
        frames=resampler.frames,
    )
    return resampler.resample_positions(in_frames)
