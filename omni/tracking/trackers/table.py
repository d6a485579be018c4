"""The long tracks of one window, arranged for queries on the device of the video.

Shapes: N queries, L long tracks, T frames of the window, M requested frames. In a table
(..., L, T), a row is a track, and a column is a frame counted from the start of the window.
Positions are in processing pixels.
"""

from collections.abc import Callable
from typing import NamedTuple

import numpy as np
import torch
import torch.nn.functional as F
from torch import Tensor

from omni.correspondences.interface import UNKNOWN_SIGMA_PX
from omni.correspondences.long_tracks import MAX_VALUE_PX, LongTracks
from omni.geometry.coords import locate_pixels, tolerance_scale

__all__ = ["SURFACE_OFFSET", "TrackTable", "WindowPositions"]

SURFACE_OFFSET = 256
"""Added to the label of a static surface, which then exceeds that of any object."""


class WindowPositions(NamedTuple):
    """The positions that the long tracks of one window have in the same or another window.

    Attributes:
        span: The T' frames of the latter window.
        xy: (2, L, T') positions, which are far outside the frame for tracks that it lacks.
    """

    span: range
    xy: Tensor


class TrackTable:
    """The arrays of `LongTracks` as tables, with one more row for all tracks that have ended.

    Args:
        tracks: Long tracks in the window, with ascending IDs.
        jacobians: (4, L, T) Jacobians of the tracks; see `omni.tracking.trackers.local_motion`.
        span: Frames of the window.
        video: (T, h, w, 3) uint8 images of these frames.
        noise: (T,) noise levels of the frames in gray levels; see `estimate_noise`.
        labels: (T, h, w) uint8 object labels of the window, or None.
        static: (T, h, w) uint8 labels of its plain, static surfaces, or None.
        is_missed: (L,) mask of the tracks that the field has failed to fit, or None.

    Attributes:
        xy: (2, L, T) positions.
        jacobian: (4, L, T) their Jacobians.
        track_labels: (L,) label under each track where it is most confident.
        scale: Result of `tolerance_scale`.
    """

    @torch.no_grad()
    def __init__(
        self,
        tracks: LongTracks,
        jacobians: Tensor,
        span: range,
        video: Tensor,
        noise: Tensor,
        labels: np.ndarray | None,
        static: np.ndarray | None = None,
        is_missed: Tensor | None = None,
    ):
        device = video.device
        self.span = span
        self.video = video
        self.noise = noise.to(device)
        self._labels = None if labels is None else torch.from_numpy(labels).to(device)
        self.static = None if static is None else torch.from_numpy(static).to(device)
        self.size = (video.shape[1], video.shape[2])
        self.scale = tolerance_scale(self.size)

        # One more track, which stays at the origin unseen, stands for all that have ended.
        def append_ended(values: Tensor) -> Tensor:
            return torch.cat([values, torch.zeros_like(values[:1])]).to(device)

        self.ids = tracks.ids
        self.ended_row = len(tracks)
        xy = append_ended(tracks.xy)
        self.xy = xy.permute(2, 0, 1).contiguous()
        self.confidence = append_ended(tracks.confidence)
        self.visibility = append_ended(tracks.visibility)
        self.source = append_ended(tracks.source)
        self.link_variance = append_ended(tracks.link_variance)
        self.sigma = append_ended(tracks.sigma)
        self.sigma[self.ended_row] = UNKNOWN_SIGMA_PX
        self.jacobian = F.pad(jacobians, (0, 0, 0, 1))
        self.jacobian[:, self.ended_row] = torch.eye(2, device=device).view(4, 1)
        self.inherited = tracks.inherited_variance.to(device)
        self.is_missed = append_ended(torch.zeros(len(tracks)) if is_missed is None else is_missed)

        starts = self.confidence.argmax(1)
        start_xy = xy[torch.arange(len(xy), device=device), starts]
        self.track_labels = self.look_up_labels(starts, start_xy)

        self._last_located = WindowPositions(span, self.xy)

    def locate_tracks(self, span: range, read: Callable[[range], LongTracks]) -> WindowPositions:
        """Locate this window's long tracks in any window. The last result is cached.

        Args:
            span: Frames of the window in which to locate the tracks.
            read: Returns the long tracks in a range of frames.
        """
        if span == self.span:
            return WindowPositions(span, self.xy)

        located = self._last_located  # read once, because another thread may replace it
        if located.span != span:
            tracks = read(span)
            xy = torch.full((self.ended_row + 1, len(span), 2), MAX_VALUE_PX)
            xy[self.match_rows(tracks.ids)[:-1]] = tracks.xy
            located = WindowPositions(span, xy.permute(2, 0, 1).contiguous().to(self.xy.device))
            self._last_located = located
        return located

    def differentiate(self, rows: Tensor, columns: Tensor) -> tuple[Tensor, Tensor]:
        """Return the speed and the acceleration (N, M) of tracks (N, M) around columns (M,)."""
        last = len(self.span) - 1
        middle = columns.clamp(min(1, last), max(last - 1, 0))
        before, at, after = (self.xy[:, rows, (middle + k).clamp(0, last)] for k in (-1, 0, 1))
        return torch.hypot(*(after - before)) / 2, torch.hypot(*(after - 2 * at + before))

    def look_up_labels(self, columns: Tensor, xy: Tensor) -> Tensor:
        """Return the labels (...) of the objects and static surfaces at positions (..., 2)."""
        y, x = locate_pixels(xy, self.size)
        labels = torch.zeros_like(x) if self._labels is None else self._labels[columns, y, x].long()
        if self.static is None:
            return labels
        surface = self.static[columns, y, x].long()
        return labels.where((labels > 0) | (surface == 0), SURFACE_OFFSET + surface)

    def find_ending(self, direction: int) -> Tensor:
        """Return a mask (L + 1,) of the rows that end before the window does, in a direction.

        `LongTracks.assemble` marks them by their sigma. A track that is lost beyond the margin of
        its window has the same, if it has inherited no error.
        """
        return self.sigma[:, -1 if direction > 0 else 0] == UNKNOWN_SIGMA_PX

    def match_rows(self, ids: Tensor) -> Tensor:
        """Return the rows (L' + 1,) of another window's tracks (L',), and of its ended ones."""
        rows = torch.searchsorted(self.ids, ids).clamp(max=self.ended_row - 1)
        rows = rows.where(self.ids[rows] == ids, self.ended_row)
        return F.pad(rows, (0, 1), value=self.ended_row)
