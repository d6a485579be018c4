"""Detect shot boundaries (cuts and dissolves) and jumps, and recognize shots that resume later.

A cut is a sudden, lasting change across which `flow.alignment` finds no alignment. A shadow, a
bumped camera or a frozen picture changes the colors as much, but the frames can still be aligned.

Sudden changes are found by a cheap comparison of adjacent frames, which is motion-compensated and
invariant to brightness and contrast, so it ignores fast motion, blur, fades and flicker. On 16
continuous clips the dissimilarity was at most 0.13; between different clips it was at least 0.46.

Adjacent frames of a dissolve are similar, so dissolves are found by matching the patch descriptors
of more distant frames. Fast camera motion also changes the content, but only a blend of two shots
loses detail and then regains it.
"""

from functools import cache
from itertools import pairwise
from typing import NamedTuple

import cv2
import numpy as np
from scipy.ndimage import binary_dilation, label, median_filter

from omni.preprocess.flow.alignment import find_alignment, is_jump, make_thumbnail
from omni.preprocess.flow.warp import estimate_rough_flow, sample
from omni.runtime.threads import single_threaded_opencv
from omni.storage.codec import decode_descriptors

__all__ = [
    "Discontinuities",
    "assign_shot_ids",
    "find_discontinuities",
    "find_dissolves",
    "may_dissolve",
]

_MIN_CUT_DISSIMILARITY = 0.35
"""Dissimilarity above which two frames may belong to different shots."""

_MIN_JUMP_DISSIMILARITY = 0.1
"""Dissimilarity above which the camera may have jumped. Sky above ground matches after any pan."""

_MIN_PEAK_RATIO = 4.0
"""Factor by which the dissimilarity at a cut or a jump must exceed the local median."""

_MEDIAN_RADIUS_FRAMES = 8
"""Radius of the window for the local median dissimilarity."""

_CONTEXT_FRAMES = 3
"""Frames on each side of a cut that must all differ from the other side, to rule out a flash."""

_MIN_SHOT_FRAMES = 2
"""Minimum shot length; a single frame is indistinguishable from a flash."""

_MAX_RECENT_SHOTS = 8
"""Number of earlier shots that a new segment is compared with."""

_MAX_INTERRUPTION_FRAMES = 4
"""Longest interruption after which the previous shot is assumed to resume."""

_NOISE_VARIANCE = 50.0
"""Image variance, in squared gray levels, below which contrast is insignificant."""

_CHANGE_GRAY_LEVELS = 10
"""Difference above which a pixel of a thumbnail has changed."""

_MAX_PASSING_FRACTION = 0.25
"""Part of a frame that something may cover or reveal at once as it enters or leaves."""

_DISSOLVE_GAP_FRAMES = 16
"""Distance between the frames that are compared to detect a dissolve."""

_MAX_DISSOLVE_SIMILARITY = 0.6
"""Maximum descriptor similarity across a dissolve."""

_MAX_DISSOLVE_SIMILARITY_RATIO = 0.8
"""Maximum similarity across a dissolve, relative to the video's 90th percentile."""

_FLASH_FILTER_FRAMES = 5
"""Length of the median filter applied to the descriptor similarities."""

_MIN_CONTRAST_RATIO = 0.75
"""Fraction of the median contrast below which a frame is skipped as part of a fade."""


class Discontinuities(NamedTuple):
    """The places at which optical flow alone cannot connect adjacent frames.

    Attributes:
        cuts: Index of the first frame after each cut.
        jumps: Indices of the frames before and after each jump of the camera within a shot. One
            frame that matches neither may lie between them.
    """

    cuts: list[int]
    jumps: list[list[int]]


@single_threaded_opencv()
def find_discontinuities(frames: np.ndarray) -> Discontinuities:
    """Find the cuts and the jumps in `(T, h, w, 3)` uint8 RGB frames."""
    thumbnails = list(map(make_thumbnail, frames))
    cuts: list[int] = []
    jumps: list[list[int]] = []
    for t in _find_sudden_changes(thumbnails):
        if aligned := _align_across(frames, t):
            span, motion = aligned
            if is_jump(motion, frames.shape[1:3]) and span not in jumps:
                jumps.append(span)
        elif (
            max(cuts, default=0) + _MIN_SHOT_FRAMES <= t <= len(frames) - _MIN_SHOT_FRAMES
            and _stays_different(thumbnails, t)
            and not _keeps_background(*thumbnails[t - 1 : t + 1])
        ):
            cuts.append(t)
    return Discontinuities(cuts, jumps)


def _find_sudden_changes(thumbnails: list[np.ndarray]) -> list[int]:
    """List the frames that differ from their predecessors far more than the frames nearby do."""
    changes = np.array([_dissimilarity(*pair) for pair in pairwise(thumbnails)])
    sudden = []
    for k in np.flatnonzero(changes > _MIN_JUMP_DISSIMILARITY).tolist():
        nearby = np.delete(changes, k)[
            max(0, k - _MEDIAN_RADIUS_FRAMES) : k + _MEDIAN_RADIUS_FRAMES
        ]
        if len(nearby) and changes[k] > _MIN_PEAK_RATIO * np.median(nearby):
            sudden.append(k + 1)
    return sudden


def _align_across(frames: np.ndarray, t: int) -> tuple[list[int], np.ndarray] | None:
    """Return the closest two frames around the start of frame `t` that align, and their motion.

    One frame may be skipped, because a bump blurs the frame in which it happens.
    """
    for before, after in (t - 1, t), (t - 1, t + 1), (t - 2, t):
        if before >= 0 and after < len(frames):
            motion = find_alignment(frames[before], frames[after])
            if motion is not None:
                return [before, after], motion
    return None


def find_dissolves(frames: np.ndarray, descriptors: np.ndarray, cuts: list[int]) -> list[int]:
    """Return, for each dissolve, the first frame that is closer to the new shot than to the old.

    Args:
        frames: (T, h, w, 3) uint8 RGB frames.
        descriptors: (T, C, rows, columns) int8 patch descriptors, as stored.
        cuts: Known cuts, as returned by `find_discontinuities`.
    """
    contrast = np.array([frame[::4, ::4].std() for frame in frames])
    usable = np.flatnonzero(contrast >= _MIN_CONTRAST_RATIO * np.median(contrast))
    pairs = np.stack([usable[:-_DISSOLVE_GAP_FRAMES], usable[_DISSOLVE_GAP_FRAMES:]], 1)
    pairs = pairs[np.diff(np.searchsorted(cuts, pairs, "right"))[:, 0] == 0]
    # The median suppresses isolated outliers such as flashes.
    similarity = median_filter(
        [_descriptor_similarity(*(descriptors[t] for t in pair)) for pair in pairs],
        _FLASH_FILTER_FRAMES,
    )
    dissolves: list[int] = []
    get_details = cache(lambda: _measure_detail(frames))
    threshold = (
        min(_MAX_DISSOLVE_SIMILARITY, _MAX_DISSOLVE_SIMILARITY_RATIO * np.quantile(similarity, 0.9))
        if len(similarity)
        else 0.0
    )
    while len(similarity) and similarity.min() < threshold:
        before, after = pairs[similarity.argmin()].tolist()
        start = next(
            t
            for t in range(before + 1, after + 1)
            if _descriptor_similarity(descriptors[t], descriptors[after])
            >= _descriptor_similarity(descriptors[t], descriptors[before])
        )
        if _is_blend(get_details(), start):
            dissolves.append(start)
        disjoint = (pairs[:, 0] >= after) | (pairs[:, 1] <= before)
        pairs = pairs[disjoint]
        similarity = similarity[disjoint]
    return dissolves


def may_dissolve(frames: np.ndarray) -> bool:
    """Return whether `find_dissolves` could find any in (T, h, w, 3) frames, but cheaply."""
    energy = _measure_detail(frames)
    return len(frames) > _DISSOLVE_GAP_FRAMES and any(
        _is_blend(energy, t) for t in range(len(frames))
    )


def _measure_detail(frames: np.ndarray) -> np.ndarray:
    """Return the energy (T,) of the details of each frame."""
    return np.array([cv2.Laplacian(make_thumbnail(f), cv2.CV_32F).var() + 1e-6 for f in frames])


def _is_blend(details: np.ndarray, center: int) -> bool:
    """Return whether the detail energy (T,) dips near frame `center`, as it does in a dissolve.

    Blending uncorrelated images with energies a and b reaches a minimum of ab / (a + b). The energy
    must fall at least halfway from min(a, b) to that value.
    """
    first = max(0, center - _DISSOLVE_GAP_FRAMES)
    energy = details[first : center + _DISSOLVE_GAP_FRAMES + 1]
    before = np.maximum.accumulate(energy)
    after = np.maximum.accumulate(energy[::-1])[::-1]
    threshold = (np.minimum(before, after) + before * after / (before + after)) / 2
    nearby = np.abs(first + np.arange(len(energy)) - center) <= _CONTEXT_FRAMES
    return bool((energy < threshold)[nearby].any())


def _descriptor_similarity(first: np.ndarray, second: np.ndarray) -> float:
    """Average the cosine similarity of each patch's best match, and return the worse direction."""
    features1 = decode_descriptors(first).reshape(len(first), -1)
    features2 = decode_descriptors(second).reshape(len(second), -1)
    cosine = features1.T @ features2
    return float(min(cosine.max(0).mean(), cosine.max(1).mean()))


@single_threaded_opencv()
def assign_shot_ids(frames: np.ndarray, cuts: list[int]) -> list[int]:
    """Assign a shot ID to each segment between cuts, reusing the ID of a shot that resumes.

    A cutaway, black frames or a passerby can interrupt a shot. A segment resumes an earlier shot if
    its first frames match that shot's last frames, or if the interruption was very short.

    Args:
        frames: (T, h, w, 3) uint8 RGB frames.
        cuts: Index of the first frame after each cut, in ascending order.

    Returns:
        `len(cuts) + 1` shot IDs, starting at 0.
    """
    shot_ids = [0]
    previous_was_brief = False
    last_long_shot = 0
    shot_tails: dict[int, list[np.ndarray]] = {}
    for start, stop in pairwise([0, *cuts, len(frames)]):
        head = [
            make_thumbnail(frame) for frame in frames[start : min(stop, start + _CONTEXT_FRAMES)]
        ]
        if start:
            distances = {
                shot: min(_dissimilarity(a, b) for a in tail for b in head)
                for shot, tail in list(shot_tails.items())[-_MAX_RECENT_SHOTS:]
                if shot != shot_ids[-1]
            }
            best = min(distances, key=distances.__getitem__, default=-1)
            if distances.get(best, 1) > _MIN_CUT_DISSIMILARITY:
                # The occluder may still cover part of the frame, so assume that the shot resumes.
                # If it does not, the flow will fail the consistency checks.
                resumes = (
                    previous_was_brief
                    and stop - start > _MAX_INTERRUPTION_FRAMES
                    and last_long_shot != shot_ids[-1]
                )
                best = last_long_shot if resumes else max(shot_ids) + 1
            shot_ids.append(best)
        shot_tails.pop(shot_ids[-1], None)
        shot_tails[shot_ids[-1]] = [
            make_thumbnail(frame) for frame in frames[max(start, stop - _CONTEXT_FRAMES) : stop]
        ]
        previous_was_brief = stop - start <= _MAX_INTERRUPTION_FRAMES
        last_long_shot = last_long_shot if previous_was_brief else shot_ids[-1]
    return shot_ids


def _stays_different(thumbnails: list[np.ndarray], t: int) -> bool:
    """Check that all frames just before `t` differ from all frames just after the cut."""
    before = thumbnails[max(0, t - _CONTEXT_FRAMES) : t]
    after = thumbnails[t : t + _CONTEXT_FRAMES]
    return all(_dissimilarity(a, b) > _MIN_CUT_DISSIMILARITY for a in before for b in after)


def _keeps_background(first: np.ndarray, second: np.ndarray) -> bool:
    """Check that two thumbnails show the same details, except in one small region.

    An actor has nearly all the contrast of a green screen, so that leaving it resembles a cut.
    """
    changed = cv2.absdiff(first, second).max(-1) > _CHANGE_GRAY_LEVELS
    regions, _ = label(changed)
    largest = regions == np.bincount(regions[changed], minlength=1).argmax()
    passing = binary_dilation(largest)
    if passing.mean() > _MAX_PASSING_FRACTION:
        return False
    a = first[~passing] - first[~passing].mean(0)
    b = second[~passing] - second[~passing].mean(0)
    correlation = (a * b).mean() / np.sqrt((a.var() + 1) * (b.var() + 1))
    return bool(1 - correlation < _MIN_CUT_DISSIMILARITY)


def _dissimilarity(first: np.ndarray, second: np.ndarray) -> float:
    """Compute 1 minus the normalized cross-correlation of two motion-compensated thumbnails."""
    gray1 = cv2.cvtColor(first, cv2.COLOR_RGB2GRAY)
    gray2 = cv2.cvtColor(second, cv2.COLOR_RGB2GRAY)
    warped = sample(second, estimate_rough_flow(gray1, gray2, finest_scale=2))
    source = first.astype(np.float32)
    a = source - source.mean((0, 1))
    b = warped - warped.mean((0, 1))
    variances = ((a * a).mean() + _NOISE_VARIANCE) * ((b * b).mean() + _NOISE_VARIANCE)
    return 1 - ((a * b).mean() + _NOISE_VARIANCE) / np.sqrt(variances)
