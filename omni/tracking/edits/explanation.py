"""Per-frame report of where a track's positions came from and why the point is not visible.

Shapes: T frames, S keypoints.
"""

from collections.abc import Sequence
from dataclasses import dataclass
from typing import NamedTuple

import numpy as np

from omni.correspondences.sources import SOURCES, Trait, has_trait
from omni.field.motion import MotionField
from omni.geometry.coords import length
from omni.geometry.subsampling import evenly_spaced_indices
from omni.io.tracks.api import Tracks
from omni.tracking.edits.identity import match_query
from omni.tracking.edits.pins import PinnedTrack, map_stretches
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

        new_source = self.source[1:] != self.source[:-1]
        new_reason = self.invisible_reason[1:] != self.invisible_reason[:-1]
        confidence_steps = np.abs(np.diff(self.track.confidence[0]))
        change = np.where(new_source | new_reason, confidence_steps, 0)
        ranked += [t + 1 for t in np.argsort(-change) if change[t] > 0]
        ranked += evenly_spaced_indices(len(self.source), 3).tolist()

        without_repeats = list(dict.fromkeys(map(int, ranked)))
        return sorted(without_repeats[:max_frames])


class _Decisions(NamedTuple):
    """The tracker's decisions in each frame, before any colors were compared.

    Attributes:
        source: (T,) index into `SOURCES` of each position.
        runner_up: (T,) that of the second-best source.
        visibility: (T,) probability that the point is visible.
        depth: (T,) depth of the point in the field, or NaN if the position is not the field's.
        occluder: (T,) depth of the surface that covers the point, or NaN.
    """

    source: np.ndarray
    runner_up: np.ndarray
    visibility: np.ndarray
    depth: np.ndarray
    occluder: np.ndarray


def explain_track(
    predictor: CorrectedPredictor, field: MotionField | None, query: Sequence[float]
) -> Explanation:
    """Track one query, and report the decisions in each frame.

    Args:
        predictor: Predictor of sparse tracks.
        field: The field that it uses, if any, which names the depths of surfaces.
        query: (t, y, x) in original pixels.

    Raises:
        OmniError: The query is outside the video.
    """
    track = predictor.tracks(np.array([query]))
    points = track.query_points
    frames = np.arange(track.tracks.shape[1])
    edits = [edit for edit in predictor.corrections.edits if match_query(points, edit.query)[0]]
    if pinned := predictor.track_pinned(points):
        unedited = pinned[0].corrected
        uses_supporters = pinned[0].uses_supporters
        decisions = _trace_pinned(predictor, field, pinned[0])
    else:
        unedited = predictor.with_corrections(()).tracks(points) if edits else track
        uses_supporters = np.zeros(len(frames), bool)
        decisions = _Decisions(*_trace_decisions(predictor, field, points, frames)[0].T)

    names = np.array([source.name for source in SOURCES])
    in_field = np.char.mod("field at depth %.0f", decisions.depth)
    source = np.where(np.isfinite(decisions.depth), in_field, names[decisions.source.astype(int)])
    second = decisions.runner_up.astype(np.uint8)
    runner_up = np.where(has_trait(second, Trait.IN_VOLUME), "", names[second])
    return Explanation(
        track=track,
        source=np.where(uses_supporters, "supporters", source),
        runner_up=np.where(uses_supporters, source, runner_up),
        invisible_reason=predictor.uncorrected.rules.name_reasons(
            track, unedited, decisions.visibility, decisions.occluder
        ),
        pins=np.isin(frames, [edit.first for edit in edits if edit.kind == "pin"]),
    )


def _trace_pinned(
    predictor: CorrectedPredictor, field: MotionField | None, pinned: PinnedTrack
) -> _Decisions:
    """Return the decisions about the keypoint from which each frame of a pinned track comes."""

    def trace(ends: np.ndarray, times: np.ndarray) -> np.ndarray:
        return np.hstack(list(_trace_decisions(predictor, field, ends, times)[[0, -1]]))

    count = len(_Decisions._fields)
    times = pinned.corrected.timeline.times
    table, ends = map_stretches(
        predictor.cache, "decisions", trace, 2 * count, pinned.keypoints, times
    )
    is_by_later = pinned.keypoint_index == ends[:, 1]
    return _Decisions(*np.where(is_by_later, table.T[count:], table.T[:count]))


def _trace_decisions(
    predictor: CorrectedPredictor, field: MotionField | None, queries: np.ndarray, times: np.ndarray
) -> np.ndarray:
    """Track queries (S, 3) at times (M,), and return the `_Decisions` as an array (S, M, 5)."""
    selected = predictor.uncorrected.select(queries, times=times)
    depth = occluder = np.full(selected.visibility.shape, np.nan)
    if field is not None:
        tracks = field.track(queries, times)
        in_field = selected.by_field & np.isfinite(tracks.depth)
        depth = np.where(in_field, tracks.depth, np.nan)
        occluder = np.where(in_field, tracks.occluder, np.nan)
    return np.dstack([selected.source, selected.visibility, depth, occluder])
