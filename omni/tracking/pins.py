"""A track through places that were given by hand, and the tracks and warps that it leads.

Tracks are read out from every place, and from points around it. From one place to the next the
point moves as they do, above all as those that are trusted and lead from the one to the other. So
the pin of a point on a rod without texture tells that it moves with what the rod is fixed to.

Source: H. Grabner et al., "Tracking the Invisible: Learning Where the Object Might Be", 2010
(supporters); G. Grisetti et al., "A Tutorial on Graph-Based SLAM", 2010 (closing a loop).

Letters: S places, K tracks from and around them, N other tracks, T times. Positions are pixels of
the original video; the picture is the region that is processed.
"""

from collections.abc import Callable, Collection
from dataclasses import dataclass, replace
from typing import Self

import numpy as np
from scipy.ndimage import maximum_filter1d

from omni.core.region import Region
from omni.geometry.coords import REFERENCE_SIDE_PX, length
from omni.geometry.splines import piecewise_linear
from omni.io.tracks.api import Tracks
from omni.tracking.appearance import color_contrast
from omni.tracking.reconstruction import Structure
from omni.tracking.selection.candidates import CAMERA, SOURCES

__all__ = ["HELPED", "ControlPoints", "Pinned", "at_rest", "joined", "lead", "supported"]

SUPPORTERS, AROUND = 16, 0.25
"""Points that are followed around each place, and the distance of the farthest, short sides of the
picture. They lie on a spiral, most densely near the place."""

GOLDEN_ANGLE = np.pi * (3 - np.sqrt(5))

AWAY = 10.0
"""Pixels, at a short side of 256, beside the point at which a track's steps count half."""

REFUTED = 16.0
"""Pixels, at a short side of 256, by which the point's own tracks, and most others, must miss
before any other counts: the wall behind a pendulum leads to the same place a period later, too."""

LEAST_VARIANCE, LEAST_TRUST = 1e-3, 0.01
"""The variance of a step of a track grows with the odds that it is wrong; these keep it positive
and finite."""

BY_CHANCE = 5.0
"""Grey levels by which a pinned point may look less like itself where it would rest, less one for
each pixel, at a short side of 256, by which that misses what is known of it."""

TRUSTED, NEARBY = 0.9, 3
"""Trust from which the position of such a point counts as known, and frames from where it was
placed up to which it does."""

BESIDE, REACH = 0.02, 0.04
"""Standard deviations of the distance over which a pinned track leads others, and over which it
leads warps, short sides of the picture."""

ALIKE, BEGINNING = 0.004, 10
"""Difference in motion up to which two tracks are alike, short sides of the picture, in as many
frames before and after the query's."""

LEADING = 0.25
"""Least confidence, weighted by nearness, with which a pinned track leads another: one that has left the
picture has no confidence at all, and would follow any pin, however far away."""

EDGE = 20.0
"""Grey levels on the way between two points from which they may lie on two things. One at the
border of a thing is often lost to what lies beside it, whose own tracks are right."""

OFF = 0.016
"""Distance up to which a track is as well off as if it were led, short sides of the picture."""

CROSSING = 5
"""Frames that two tracks must spend together to make one mistake, and that one must be doubted."""

HELPED = 4.0
"""Frames on either side that a pin helps: standard deviation."""

UNMOVED = 0.5
"""Pixels up to which pins have left the motion between two frames as it was."""


@dataclass(frozen=True)
class Pinned:
    """One track before and after it was pinned, each as `Tracks` of one point.

    Attributes:
        wrong: without the pins.
        right: through all of them.
        places: (S, 3) t, y, x: its query, then the pins.
        part: (T,) the place whose track tells how sure it is, and whether it is seen.
        led: (T,) what `right` follows instead of that track: the camera's motion, where the point
            rests, or its supporters; else empty.
    """

    wrong: Tracks
    right: Tracks
    places: np.ndarray
    part: np.ndarray
    led: np.ndarray


def supported(places: np.ndarray, ask: Callable[[np.ndarray], Tracks], region: Region) -> Tracks:
    """K tracks: those that `ask` reads out from places (S, 3) t, y, x, and then, if they miss one
    another so widely that others may count, those of points around them.
    """
    own, turns, short = ask(places), np.arange(1, 1 + SUPPORTERS), min(region.extent)
    at = own.timeline.times.searchsorted(places[:, 0].round())
    if length(own.tracks[:, at] - places[:, :0:-1]).max() < REFUTED * short / REFERENCE_SIDE_PX:
        return own
    spiral = AROUND * short * turns / SUPPORTERS * np.exp(1j * GOLDEN_ANGLE * turns)
    around = (places[:, None] + np.c_[0 * turns, spiral.imag, spiral.real]).reshape(-1, 3)
    return ask(np.vstack([places, around[region.contains(around[:, :0:-1])]], dtype=np.float32))


def joined(found: Tracks, count: int, region: Region) -> Pinned:
    """One track through the queries of the first `count` of K tracks.

    From one place to the next its steps are the mean of theirs by inverse variance. By what these
    would miss is spread over them by their variance, as the error of a closed loop of poses is.
    """
    places, moments = found.query_points[:count], found.timeline.times
    order, at = np.argsort(places[:, 0]), moments.searchsorted(places[:, 0].round())
    odds = (1 - found.confidence) / (found.confidence + LEAST_TRUST)
    variance = (np.maximum(odds[:, 1:], odds[:, :-1]) + LEAST_VARIANCE) * np.diff(moments)
    path, part = found.tracks[order[0]].copy(), np.full(len(moments), order[0])
    outweighed = np.zeros(len(moments), bool)
    for both in np.c_[order[:-1], order[1:]]:
        (start, end), xy = at[both], found.tracks[both, at[both]]
        offset = (xy - found.tracks[:, at[both]]) * (REFERENCE_SIDE_PX / min(region.extent))
        weight = (_support(offset, both)[:, None] / variance[:, start:end])[..., None]
        steps = (weight * np.diff(found.tracks[:, start : end + 1], axis=1)).sum(0) / weight.sum(0)
        spread = 1 / weight.sum(0)
        steps += (xy[1] - xy[0] - steps.sum(0)) * spread / spread.sum()
        path[start:], part[start:] = found.tracks[both[1], start:], both[1]
        path[start:end] = xy[0] + steps.cumsum(0) - steps
        part[start:end] = both[odds[both, start:end].argmin(0)]
        outweighed[start + 1 : end] = (weight[both].sum(0) * spread)[:-1, 0] < 0.5
    right = {name: each[part, np.arange(len(part))][None] for name, each in found.arrays.items()}
    wrong, led = found.subset(slice(0, 1)), np.where(outweighed, "supporters", "")
    return Pinned(wrong, _along(replace(wrong, **right), path, region), places, part, led)


def _support(offset: np.ndarray, own: np.ndarray) -> np.ndarray:
    """Weights (K,) of tracks from which two places are so far (K, 2, 2), pixels at a short side of
    256; `own` (2,) are those that start there. They fall with the square of what a track misses,
    and faster for one beside the point, which may meet both by chance.
    """
    missed = np.hypot(1, length(offset[:, 1] - offset[:, 0]))
    needed = min(missed[own].min(), np.median(missed)) > REFUTED
    counts = needed | np.isin(np.arange(len(offset)), own)
    return counts / (missed**2 * (1 + length(offset).min(1) / AWAY * missed**3))


def at_rest(pinned: Pinned, structure: Structure, region: Region) -> Pinned:
    """The same with the motion of the scene, if the point seems to rest in it.

    A track that meets its pins by itself, to a pixel at a short side of 256, stays as it is: a slow
    thing may look as if it rested.
    """
    right, moments = pinned.right, pinned.right.timeline.times
    frames, at = np.arange(len(structure.cameras)), np.rint(pinned.places[:, 0]).astype(int)
    every, xy = np.searchsorted(moments, frames), region.query_positions(pinned.places)
    own, path = (region.to_processing(each.tracks[0, every]) for each in (pinned.wrong, right))
    if length(own[at] - xy)[1:].max(initial=0) < min(region.size) / REFERENCE_SIDE_PX:
        return pinned
    found = resting_path(structure, path, right.confidence[0, every], at, xy)
    if found is None:
        return pinned
    right = _along(right, region.to_original(piecewise_linear(moments, frames, found)), region)
    return replace(pinned, right=right, led=np.full(len(moments), SOURCES[CAMERA]))


def resting_path(
    structure: Structure,
    path: np.ndarray,
    confidence: np.ndarray,
    frames: np.ndarray,
    xy: np.ndarray,
) -> np.ndarray | None:
    """The path (T, 2) through some places of a point that rests; None if it seems to move.

    Two places tell how deep a resting point lies. It counts as one if it then looks almost as
    much like itself as on another path, and is where it is known to be.

    Args:
        structure: of the scene, in whose processing pixels all positions are.
        path: (T, 2) the other path.
        confidence: (T,) probability that it is right.
        frames: (S,) of the places, the query's first.
        xy: (S, 2) the places.
    """
    times, known = np.arange(len(path)), np.zeros((1, len(path)), bool)
    known[0, frames], scale = True, min(structure.size) / REFERENCE_SIDE_PX
    # A place counts in full, also in a pause.
    even = replace(structure, weights=structure.weights > 0)
    resting = even.resting(path[None], known, np.zeros(known.shape), frames[:1])[0, :, 0]
    missed = xy - resting[frames]
    resting += piecewise_linear(times, np.sort(frames), missed[np.argsort(frames)])
    near = (np.abs(times[:, None] - frames).min(1) <= NEARBY) & (confidence > TRUSTED)
    near[frames] = True
    away = (length(missed).max() + length(resting - path)[near].mean()) / scale
    both = np.stack([resting, path])[None].repeat(len(xy), 0)
    still, moving = structure.unlike(both, xy, frames).mean(0)
    return resting if still - moving + away < BY_CHANCE else None


def _along(track: Tracks, path: np.ndarray, region: Region) -> Tracks:
    """One track with other positions (T, 2); it is hidden where these are outside the picture."""
    seen = {
        n: track.arrays[n] * region.contains(path) for n in ("visible", "visibility", "confidence")
    }
    return replace(track, tracks=path[None].astype(np.float32), **seen)


def lead(tracks: Tracks, pinned: Pinned, region: Region, frames: np.ndarray) -> None:
    """Move tracks along with one that was pinned in frames (T, h, w, 3) uint8, in place.

    It leads those that begin beside it, with no edge between, and move like it at first, wherever
    it is trusted more than they are. Near its pins they are trusted less if they make its mistake.
    """
    short, wrong, right = min(region.extent), pinned.wrong.tracks[0], pinned.right.tracks[0]
    away, frame = np.abs(tracks.timeline.times - pinned.places[:, :1]), pinned.places[:1, 0].round()
    start, early = tracks.timeline.times.searchsorted(frame[0]), away[0] <= BEGINNING
    offset = tracks.tracks[:, start] - right[start]
    weight = np.exp(-0.5 * (length(offset) / (BESIDE * short)) ** 2)
    rows = np.flatnonzero(weight > LEADING)
    xy, offset, weight = tracks.tracks[rows], offset[rows, None], weight[rows, None]
    apart, here = (
        length(xy - offset - wrong) / (ALIKE * short),
        region.to_processing(right[[start]]),
    )
    edge = color_contrast(frames, here, frame.astype(int), region.scale * offset.swapaxes(0, 1))
    weight *= (apart[:, early].max(1, keepdims=True) < 1) & (edge[0, :, :1] < EDGE)
    # While both rest they may as well belong to two things, of which one goes later.
    weight *= length(wrong[early] - wrong[start]).max() > ALIKE * short
    apart = maximum_filter1d(apart, CROSSING, axis=1)
    mistaken = weight * np.exp(-0.5 * (apart**2 + (away.min(0) / HELPED) ** 2))
    own = maximum_filter1d(tracks.confidence[rows], CROSSING, axis=1)
    leads = weight * pinned.right.confidence > np.maximum(own * (1 - mistaken), LEADING)
    leads &= length(xy - offset - right) > OFF * short
    tracks.tracks[rows] = np.where(leads[..., None], right + offset, xy)


@dataclass(frozen=True)
class ControlPoints:
    """P points that were pinned: warps between frames lead through them, and through their
    surroundings, as in S. Schaefer et al., "Image deformation using moving least squares", 2006.

    Attributes:
        xy: (P, T, 2) in every frame.
        mistaken: (P, T, 2) where they were before the pins.
        visible: (P, T) bool.
        reach: distance over which their weight falls (Gaussian), pixels.
    """

    xy: np.ndarray
    mistaken: np.ndarray
    visible: np.ndarray
    reach: float

    @classmethod
    def of(cls, pinned: Collection[Pinned], region: Region, frames: int) -> Self:
        """Those of tracks in so many frames, processing pixels."""
        both = np.array([(one.right.tracks, one.wrong.tracks) for one in pinned], np.float32)
        xy, mistaken = region.to_processing(both.reshape(-1, 2, frames, 2)).swapaxes(0, 1)
        visible = np.array([one.right.visible for one in pinned], bool).reshape(-1, frames)
        return cls(xy, mistaken, visible, REACH * min(region.size))

    def correct(
        self, target: int, source: int, points: np.ndarray, there: np.ndarray
    ) -> tuple[np.ndarray, np.ndarray]:
        """Correct where a warp takes points `(N, 2)` of one frame in another one.

        Args:
            target: frame of the points.
            source: the other one.
            points: their positions.
            there: (N, 2) as the warp has them in the source.

        Returns:
            positions (N, 2) in the source, and (N,) what is known of them: 1, they are seen there;
            -1, they are not; 0, nothing.
        """
        found, known = there.copy(), np.zeros(len(points), np.float32)
        for xy, mistaken, visible in zip(self.xy, self.mistaken, self.visible, strict=True):
            motion = xy[source] - xy[target]
            if length(mistaken[source] - mistaken[target] - motion) < UNMOVED:
                continue  # the warp may well be right, and knows how the surface turns
            near = self._weight(points, xy[target])
            # What is taken for the point elsewhere is another one.
            taken = self._weight(there, xy[source]) * (1 - near)
            found += near[:, None] * (points + motion - there)
            known = (1 - near - taken) * known + near * visible[[source, target]].all() - taken
        return found, known

    def _weight(self, points: np.ndarray, centre: np.ndarray) -> np.ndarray:
        return np.exp(-0.5 * (length(points - centre) / self.reach) ** 2)
