"""Tell a point from its look-alikes by the tracks that are seen where it seems to be.

If these tracks were elsewhere while the point was seen, their surface is not the point's.

Shapes: N points, T frames, M tested frames. Positions are in processing pixels.
"""

from collections.abc import Callable
from dataclasses import dataclass

import numpy as np
from scipy.spatial import cKDTree

from omni.correspondences.interface import FrameQueries
from omni.correspondences.long_tracks import LongTracks
from omni.correspondences.redetection.matches import SAME_POINT_PX
from omni.geometry.coords import length, tolerance_scale
from omni.runtime.threads import map_in_order

__all__ = ["Witnesses"]


@dataclass(frozen=True)
class Witnesses:
    """The tracks of a window, which tell where its surfaces were in other frames.

    Attributes:
        tracks: The tracks in the window's own frames.
        columns: Indices of these frames among the T frames of the points.
        recall: Returns the tracks, by ascending ID, that are known in one frame of the video.
        size: Processing size (h, w).
    """

    tracks: LongTracks
    columns: range
    recall: Callable[[int], LongTracks | None]
    size: tuple[int, int]

    def find_foreign(
        self, entry: FrameQueries, columns: np.ndarray, xy: np.ndarray, tested: np.ndarray
    ) -> np.ndarray:
        """Return a mask (N, M) of the positions on surfaces that were elsewhere at their entry.

        The positions (N, M, 2) lie in some `columns` (M,) of the T frames. At each that is `tested`
        (N, M), the nearest confident track decides.
        """
        own = np.isin(columns, self.columns)
        tracks = self.tracks.select_frames(columns[own] - self.columns.start)
        ids, distance = _find_nearest(tracks, xy[:, own], tested[:, own])
        # The offset from a witness on the same surface may have doubled or rotated.
        radius = SAME_POINT_PX * tolerance_scale(self.size) + 2 * distance
        is_foreign = np.zeros_like(tested)

        def consult(t: int) -> None:
            past = self.recall(t)
            if not past:
                return
            past_ids = past.ids.numpy()
            past_xy = past.xy.numpy()[:, 0]
            was_confident = past.is_confident.numpy()[:, 0]
            rows = entry.frames == t
            index = np.searchsorted(past_ids[:-1], ids[rows])
            known = (past_ids[index] == ids[rows]) & was_confident[index]
            far = length(past_xy[index] - entry.xy[rows, None]) > radius[rows]
            is_foreign[np.ix_(rows, own)] = known & far

        entry_frames = np.unique(entry.frames[tested[:, own].any(1)]).tolist()
        list(map_in_order(consult, entry_frames))
        return is_foreign


def _find_nearest(
    tracks: LongTracks, xy: np.ndarray, shown: np.ndarray
) -> tuple[np.ndarray, np.ndarray]:
    """Return the ID and distance of the confident track nearest to each shown position.

    All arrays cover the frames of `tracks`. The ID is -1 where there is none.
    """
    ids = np.full(shown.shape, -1)
    distance = np.zeros(shown.shape)
    seen = tracks.is_confident.numpy()
    positions = tracks.xy.numpy()

    def search_frame(t: int) -> None:
        tree = cKDTree(positions[seen[:, t], t])
        rows = shown[:, t]
        distance[rows, t], nearest = tree.query(xy[rows, t])
        ids[rows, t] = tracks.ids.numpy()[seen[:, t]][nearest]

    list(map_in_order(search_frame, np.flatnonzero(shown.any(0) & seen.any(0))))
    return ids, distance
