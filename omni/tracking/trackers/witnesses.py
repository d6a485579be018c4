"""Look up the witnesses of positions, which are the long tracks that are seen there.

Shapes: N queries, M frames. Positions are in processing pixels.
"""

import torch
from torch import Tensor

from omni.correspondences.long_tracks import MAX_VALUE_PX
from omni.geometry.coords import locate_pixels, pixel_centers
from omni.geometry.nearest import NearestPoints
from omni.tracking.trackers.local_motion import MIN_SEEN_CONFIDENCE
from omni.tracking.trackers.table import TrackTable

__all__ = ["WitnessGrid"]

NUM_WITNESSES = 8
"""Number of tracks that are consulted about the surface at a position."""

WITNESS_CELL_PX = 4.0
"""Cell size of the grid, at a 256 px short side."""


class WitnessGrid:
    """The nearest visible long tracks of each cell of a grid in each frame, found on first use."""

    def __init__(self, table: TrackTable):
        xy = table.xy.permute(2, 1, 0)
        height, width = table.size
        self._cell_size = WITNESS_CELL_PX * table.scale
        self._grid_size = (int(height // self._cell_size) + 1, int(width // self._cell_size) + 1)
        centers = self._cell_size * pixel_centers(self._grid_size)
        self._centers = torch.from_numpy(centers).to(xy.device).flatten(0, 1)

        num_tracks, num_frames = table.confidence.shape
        num_entries = num_frames * len(self._centers)
        self._count = min(NUM_WITNESSES, num_tracks)
        self._is_tabulated = xy.new_zeros(num_entries, dtype=torch.bool)
        self._witnesses = xy.new_empty(num_entries, self._count, dtype=torch.int32)

        # The most confident tracks always count as seen, so that each frame has enough witnesses.
        confidence = table.confidence.T.contiguous()
        seen = confidence > MIN_SEEN_CONFIDENCE
        seen.scatter_(1, confidence.topk(self._count).indices, True)
        far_away = 8.0 * MAX_VALUE_PX
        self._search = NearestPoints(xy.where(seen[..., None], far_away).contiguous())

    def find(self, xy: Tensor, columns: Tensor) -> Tensor:
        """Return the rows (witnesses, N, M) of the tracks at points (2, N, M) in columns (M,)."""
        height, width = self._grid_size
        cell_y, cell_x = locate_pixels(xy.movedim(0, -1) / self._cell_size, self._grid_size)
        entries = ((columns * height + cell_y) * width + cell_x).flatten()

        missing = entries[~self._is_tabulated[entries]].unique()
        if len(missing):
            num_cells = len(self._centers)
            centers = self._centers[missing % num_cells]
            nearest = self._search.find(missing // num_cells, centers, self._count)
            self._witnesses[missing] = nearest.int()
            self._is_tabulated[missing] = True

        rows = self._witnesses.index_select(0, entries)
        return rows.T.contiguous().unflatten(1, cell_y.shape).long()
