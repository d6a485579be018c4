"""Track points in an object's cutout, and combine the result with whole-frame tracks.

A cutout shows one segmented object without its background and occluders. Its tracks are better
where the mask is right, but masks can be wrong, so they compete with the whole-frame tracks by
confidence. Every decision depends on one query alone.

Shapes: N points, T frames of the video, S frames of a cutout. Positions are in processing pixels.
"""

from collections.abc import Callable, Sequence
from dataclasses import dataclass

import numpy as np
from scipy.ndimage import gaussian_filter1d

from omni.correspondences.interface import AGREEMENT_RADIUS_PX, FrameQueries, Selection
from omni.correspondences.sources import CUTOUT, Trait, has_trait
from omni.geometry.coords import REFERENCE_SIDE_PX, inside, length, locate_pixels
from omni.geometry.cutout import Cutout
from omni.geometry.gaps import bridge_gaps

__all__ = ["CutoutStep", "ObjectTracker", "assign_objects", "combine_tracks"]

MASK_TOLERANCE_PX = 2.0
"""Distance from a mask within which a point counts as on the object, at a 256 px short side."""

OCCLUDED_SIGMA_PX = 16.0
"""Standard deviation of a position while the whole object is occluded, at a 256 px short side."""

PROTECTED_CONFIDENCE = 0.8
"""Mean confidence above which a whole-frame track yields only to a more confident cutout track."""

CHOICE_SIGMA_FRAMES = 3.0
"""Gaussian smoothing of the confidence difference that decides between the two tracks."""

_PROBE_OFFSETS = np.stack(np.meshgrid((-1, 0, 1), (-1, 0, 1)), -1).reshape(-1, 2)
"""The 3 x 3 samples (9, 2) of a point's neighborhood, in units of the mask's tolerance."""


@dataclass(frozen=True)
class ObjectTracker:
    """Runs a flow tracker on one cutout, in the coordinates of the whole video.

    Attributes:
        cutout: Geometry of the cutout.
        labels: (T, h, w) object labels of the video.
        size: (h, w) of the cutout's frames.
        select: Returns the smoothed tracks of queries, in the cutout's own frames and pixels.
    """

    cutout: Cutout
    labels: np.ndarray
    size: tuple[int, int]
    select: Callable[[FrameQueries], Selection]

    @property
    def scale(self) -> float:
        """Processing pixels per pixel at a 256 px short side."""
        return min(self.labels.shape[1:]) / REFERENCE_SIDE_PX

    def measure_coverage(self, frames: int | np.ndarray, xy: np.ndarray) -> np.ndarray:
        """Return the fraction (...) of the neighborhood of points (..., 2) that is on the mask."""
        size = self.labels.shape[1:]
        hits = np.zeros(xy.shape[:-1], np.float32)
        for offset in _PROBE_OFFSETS * max(1.0, MASK_TOLERANCE_PX * self.scale):
            hits += self.labels[frames, *locate_pixels(xy + offset, size)] == self.cutout.label
        return hits * inside(xy, size) / len(_PROBE_OFFSETS)

    def contains(self, frames: np.ndarray, xy: np.ndarray) -> np.ndarray:
        """Return an (N,) mask of the points whose frame and position are inside the crop."""
        index = np.searchsorted(self.cutout.frames[:-1], frames)
        in_crop = inside(self.cutout.to_cutout(xy, index), self.size)
        return (self.cutout.frames[index] == frames) & in_crop

    def track(self, queries: FrameQueries) -> Selection:
        """Track points that `contains` accepts through all T frames.

        Positions off the mask get zero confidence. Positions in frames that the cutout omits are
        interpolated linearly.
        """
        cutout = self.cutout
        shape = (len(queries), len(self.labels))
        index = np.searchsorted(cutout.frames, queries.frames)
        local = self.select(FrameQueries(index, cutout.to_cutout(queries.xy, index)))
        path = cutout.to_processing(local.xy, np.arange(len(cutout.frames)))
        on_mask = self.measure_coverage(cutout.frames, path) > 0

        def expand(values: np.ndarray, fill: float = 0) -> np.ndarray:
            expanded = np.full((*shape, *values.shape[2:]), fill, np.float32)
            expanded[:, cutout.frames] = values
            return expanded

        is_tracked = expand(np.ones_like(on_mask)) > 0
        return Selection(
            xy=bridge_gaps(expand(path), is_tracked),
            confidence=expand(local.confidence * on_mask),
            visibility=expand(local.visibility * on_mask),
            sigma=expand(local.sigma / cutout.zoom, fill=OCCLUDED_SIGMA_PX * self.scale),
            source=np.full(shape, CUTOUT, np.uint8),
        )

    def combine(self, queries: FrameQueries, whole: Selection, relays: bool = False) -> Selection:
        """Combine the whole-frame tracks of queries on this object with the cutout's tracks.

        If it `relays`, the queries are positions of those tracks, and pass on their errors.
        """
        times = np.arange(len(self.labels))
        in_span = (times >= self.cutout.frames[0]) & (times <= self.cutout.frames[-1])
        on_mask = self.measure_coverage(times, whole.xy) > 0
        at_border = self.measure_coverage(queries.frames, queries.xy) < 0.5
        cutout = self.track(queries)
        if relays:
            cells = np.arange(len(queries)), queries.frames
            cutout.confidence *= whole.confidence[cells][:, None]
            cutout.visibility *= whole.visibility[cells][:, None]
            cutout.sigma = np.hypot(cutout.sigma, whole.sigma[cells][:, None])
            in_span &= times != queries.frames[0]
            cutout.update(cells[0], np.tile(~in_span, (len(queries), 1)), whole)  # favors neither
        return combine_tracks(whole, cutout, on_mask, at_border, in_span, self.scale)


@dataclass(frozen=True)
class CutoutStep:
    """Tracks the queries that lie on an object in its cutout as well.

    Attributes:
        objects: Trackers of the objects that have a cutout.
    """

    objects: Sequence[ObjectTracker]

    def refine(self, queries: FrameQueries, tracks: Selection) -> None:
        """Combine `tracks` in place with the tracks in the cutouts; see `combine_tracks`."""
        for tracker, rows in assign_objects(self.objects, queries.frames, queries.xy):
            _update(tracks, rows, tracker.combine(queries.subset(rows), tracks.subset(rows)))
            for end in 0, -1:
                self._relay(tracker, end, rows, tracks)

    def _relay(self, tracker: ObjectTracker, end: int, rows: np.ndarray, tracks: Selection) -> None:
        """Continue tracks from one `end` of a cutout in that of the adjacent span, if any."""
        t = tracker.cutout.frames[end]
        for other in self.objects:
            if other.cutout.label == tracker.cutout.label and other.cutout.frames[~end] == t:
                starts = FrameQueries(np.full(len(rows), t), tracks.xy[rows, t])
                for _, own in assign_objects([other], starts.frames, starts.xy):
                    combined = other.combine(starts.subset(own), tracks.subset(rows[own]), True)
                    _update(tracks, rows[own], combined)
                    self._relay(other, end, rows[own], tracks)


def _update(tracks: Selection, rows: np.ndarray, combined: Selection) -> None:
    # The margin of a cutout may show a static surface, which never moves with the object.
    tracks.update(rows, ~has_trait(tracks.source[rows], Trait.STATIONARY), combined)


def assign_objects(
    objects: Sequence[ObjectTracker], frames: np.ndarray, xy: np.ndarray
) -> list[tuple[ObjectTracker, np.ndarray]]:
    """Assign points (N, 2) in `frames` (N,) to the objects that cover most of their neighborhood.

    Returns:
        Each object that has points, with their indices. Background points are omitted.
    """
    coverage = [item.measure_coverage(frames, xy) * item.contains(frames, xy) for item in objects]
    background = np.zeros(len(xy))  # comes first, so it wins where no object covers a point
    owner = np.argmax([background, *coverage], axis=0) - 1
    return [(objects[k], np.flatnonzero(owner == k)) for k in np.unique(owner[owner >= 0])]


def combine_tracks(
    whole: Selection,
    cutout: Selection,
    on_mask: np.ndarray,
    at_border: np.ndarray,
    in_span: np.ndarray,
    scale: float,
) -> Selection:
    """Take the more confident position in each frame, and average both where they agree.

    A whole-frame position off the mask has usually been dragged away by the background, so it is
    vetoed. Three exceptions guard against wrong masks: both tracks agree there; the whole-frame
    track is confident throughout; or the query lies just outside the mask and its whole-frame track
    is the more confident one.

    Args:
        whole: Tracks from whole-frame flow.
        cutout: Tracks of the same queries in the cutout.
        on_mask: (N, T) whether each whole-frame position lies on the object's mask.
        at_border: (N,) whether each query lies mostly outside the mask.
        in_span: (T,) mask of the frames from the object's first appearance to its last.
        scale: Processing pixels per pixel at a 256 px short side.
    """
    whole_mean = whole.confidence[:, in_span].mean(1)
    cutout_mean = cutout.confidence[:, in_span].mean(1)
    agree = length(whole.xy - cutout.xy) < AGREEMENT_RADIUS_PX * scale
    protected = (whole_mean > cutout_mean) & (at_border | (whole_mean > PROTECTED_CONFIDENCE))
    contested = in_span & ~protected[:, None]
    vetoed = contested & ~on_mask & ~agree

    # Smoothing the advantage keeps a track from alternating between two distant hypotheses.
    advantage = cutout.confidence - whole.confidence * ~vetoed
    advantage = gaussian_filter1d(advantage, CHOICE_SIGMA_FRAMES, axis=1)
    use_cutout = vetoed | (contested & (advantage >= 0) & (cutout.confidence > 0))
    rows = np.arange(len(agree))
    combined = whole.subset(rows)  # a copy
    combined.update(rows, use_cutout, cutout)

    cutout_weight = whole.sigma / (whole.sigma + cutout.sigma)
    averaged = whole.xy + cutout_weight[..., None] * (cutout.xy - whole.xy)
    blend = agree & (cutout.confidence > 0) & ~(protected & at_border)[:, None]
    combined.xy[blend] = averaged[blend]
    return combined
