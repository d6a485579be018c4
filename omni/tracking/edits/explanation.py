"""Per-frame report of where a track's positions came from and why the point is not visible.

Shapes: T frames, S keypoints.
"""

from collections.abc import Sequence
from dataclasses import dataclass

import numpy as np

from omni.correspondences.interface import FIELD, TRACK_SOURCES
from omni.geometry.coords import length
from omni.geometry.subsampling import evenly_spaced_indices
from omni.io.tracks.api import Tracks
from omni.tracking.edits.corrections import match_query
from omni.tracking.edits.predictor import CorrectedPredictor

__all__ = ["Explanation", "explain_track"]

JUMP_THRESHOLD_FRACTION = 0.04
"""Change in per-frame displacement that counts as a jump, as a fraction of the short side."""


@dataclass(frozen=True)
class Explanation:
    """One track and the decisions behind it, as the viewer shows them.

    Attributes:
        track: Track of one point in every frame.
        source: (T,) source of each position, such as "flow chain" or "field at depth 3".
        runner_up: (T,) name of the second-best source; empty where there is none.
        invisible_reason: (T,) reason why the point is not visible; empty where it is visible.
        pins: (T,) mask of the frames in which the point was pinned.
    """

    track: Tracks
    source: np.ndarray
    runner_up: np.ndarray
    invisible_reason: np.ndarray
    pins: np.ndarray

    @property
    def jumps(self) -> np.ndarray:
        """(T,) mask of the frames in which the velocity changes abruptly."""
        velocity = np.diff(self.track.tracks[0], axis=0, prepend=self.track.tracks[0, :1])
        change = length(np.diff(velocity, axis=0, prepend=velocity[:1]))
        return change > JUMP_THRESHOLD_FRACTION * min(self.track.size)

    def select_notable_frames(self, max_frames: int) -> list[int]:
        """Return the sorted indices of at most `max_frames` informative frames.

        In order of priority, these are the query frame, pins, both sides of each jump, the changes
        of source or visibility with the largest change in confidence, and the first, middle and
        last frames.
        """
        query = round(float(self.track.query_points[0, 0]))
        ranked = [query, *np.flatnonzero(self.pins)]
        for t in np.flatnonzero(self.jumps):
            ranked += [t - 1, t]
        changed = (self.source[1:] != self.source[:-1]) | (
            self.invisible_reason[1:] != self.invisible_reason[:-1]
        )
        change = np.where(changed, np.abs(np.diff(self.track.confidence[0])), 0)
        ranked += [t + 1 for t in np.argsort(-change) if change[t] > 0]
        ranked += evenly_spaced_indices(len(self.source), 3).tolist()
        return sorted(list(dict.fromkeys(map(int, ranked)))[:max_frames])


def explain_track(predictor: CorrectedPredictor, query: Sequence[float]) -> Explanation:
    """Track one query (t, y, x), and report the decisions in each frame.

    Raises:
        OmniError: The query is outside the video.
    """
    track = predictor.tracks(np.array([query]))
    sparse = predictor.sparse
    points = track.query_points
    frames = np.arange(sparse.store.num_frames)
    if pinned := predictor.track_pinned(points):
        unedited = pinned[0].corrected
        uses_supporters = pinned[0].uses_supporters
        keypoints = pinned[0].keypoints
        index = pinned[0].keypoint_index
    else:
        unedited = sparse.tracks(points)
        uses_supporters = np.zeros(len(frames), bool)
        keypoints = points
        index = np.zeros_like(frames)
    best, second, visibility, occluder = (v[index, frames] for v in _trace(predictor, keypoints))
    edits = [edit for edit in predictor.corrections.edits if match_query(points, edit.query)[0]]
    return Explanation(
        track=track,
        source=np.where(uses_supporters, "supporters", best),
        runner_up=np.where(uses_supporters, best, second),
        invisible_reason=sparse.rules.name_reasons(track, unedited, visibility, occluder),
        pins=np.isin(frames, [edit.first for edit in edits if edit.kind == "pin"]),
    )


def _trace(predictor: CorrectedPredictor, keypoints: np.ndarray) -> tuple[np.ndarray, ...]:
    """Return four (S, T) arrays: the two best sources, the visibility and the occluder's depth."""
    selected = predictor.select(keypoints)
    sources = np.array(TRACK_SOURCES)[selected.source]
    visibility = selected.visibility
    best = sources[..., 0]
    occluder = np.full(visibility.shape, np.nan)
    if predictor.field is not None:
        tracks = predictor.field.track(keypoints)
        in_field = (best == TRACK_SOURCES[FIELD]) & np.isfinite(tracks.depth)
        best = np.where(in_field, np.char.mod("field at depth %.0f", tracks.depth), best)
        occluder = np.where(in_field, tracks.occluder, np.nan)
    second = np.where(sources[..., 1] == TRACK_SOURCES[FIELD], "", sources[..., 1])
    return best, second, visibility, occluder
