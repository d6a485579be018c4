"""Cuts and dissolves: where a video goes over to another shot, so that no flow should be computed
across, and shots that return after others.

At a cut neighbouring frames differ. They are compared after motion compensation, so that fast
motion does not count, and up to brightness and contrast, so that fades and flicker do not. On 16
continuous clips neighbours differed by at most 0.13; frames of different clips by at least 0.46.

In a dissolve neighbours are alike, but what was seen before it is not seen after it: so frames
farther apart are compared by the descriptors of their patches, wherever these have moved.
"""

from itertools import pairwise

import cv2
import numpy as np
from scipy.ndimage import median_filter

from omni.preprocess.flow.warp import sample
from omni.runtime.threads import single_threaded_opencv
from omni.storage.codec import decode_descriptors

__all__ = ["find_cuts", "find_dissolves", "assign_shot_ids"]

_DIFFERENT = 0.35  # dissimilarity that a cut exceeds
_SPIKE = 4.0  # times by which it exceeds the median of its surroundings
_SURROUNDINGS = 8  # frames on either side that make the median
_CONTEXT = 3  # frames on either side that must all differ: after a flash the old shot returns
_SHORTEST_SHOT = 2  # frames; a single one would be indistinguishable from a flash
_REMEMBERED = 8  # shots that may return
_BRIEF = 4  # most frames of an interruption after which a shot returns, whatever it looks like
_SIZE = (96, 64)  # width and height at which frames are compared, whatever their shape
_NOISE = 50.0  # variance (grey levels squared) below which contrast is not significant
_APART = 16  # frames between two that are compared across a dissolve
_UNLIKE = 0.6  # mean cosine of the best matches below which they have nothing in common
_FALL = 0.8  # share of the usual one that it then also has to stay below
_FLASH = 5  # pairs of which most must have nothing in common
_DIM = 0.75  # share of the usual contrast below which a frame shows little, as in a fade


@single_threaded_opencv()
def find_cuts(frames: np.ndarray) -> list[int]:
    """First frames of new shots (the first shot left out), of `(T, h, w, 3)` uint8 frames."""
    search, small, count = _search(), list(map(_small, frames)), len(frames)
    step = np.array([_dissimilarity(search, *small[t - 1 : t + 1]) for t in range(1, count)])
    cuts: list[int] = []
    for t in range(_SHORTEST_SHOT, count - _SHORTEST_SHOT + 1):
        around = np.delete(step, t - 1)[max(0, t - 1 - _SURROUNDINGS) : t - 1 + _SURROUNDINGS]
        spike = step[t - 1] > max(_DIFFERENT, _SPIKE * np.median(around))
        long_enough = not cuts or t - cuts[-1] >= _SHORTEST_SHOT
        if spike and long_enough and _stays_different(search, small, t):
            cuts.append(t)
    return cuts


def find_dissolves(frames: np.ndarray, descriptors: np.ndarray, cuts: list[int]) -> list[int]:
    """First frames, in dissolves, that are more like the new shot than like the old one.

    Args:
        frames: (T, h, w, 3) uint8.
        descriptors: (T, C, r, c) of their patches, see `decode_descriptors`.
        cuts: first frames of shots that are known.
    """
    contrast = np.array([frame[::4, ::4].std() for frame in frames])
    shown = np.flatnonzero(contrast >= _DIM * np.median(contrast))
    pairs = np.stack([shown[:-_APART], shown[_APART:]], 1)
    pairs = pairs[np.diff(np.searchsorted(cuts, pairs, "right"))[:, 0] == 0]
    # The median leaves out single frames, as of a flash.
    alike = median_filter([_alike(*(descriptors[t] for t in pair)) for pair in pairs], _FLASH)
    found = list[int]()
    least = min(_UNLIKE, _FALL * np.quantile(alike, 0.9)) if len(alike) else 0.0
    while len(alike) and alike.min() < least:
        before, after = pairs[alike.argmin()].tolist()
        start = next(
            t
            for t in range(before + 1, after + 1)
            if _alike(descriptors[t], descriptors[after])
            >= _alike(descriptors[t], descriptors[before])
        )
        found.append(start)
        apart = (pairs[:, 0] >= after) | (pairs[:, 1] <= before)
        pairs, alike = pairs[apart], alike[apart]
    return found


def _alike(first: np.ndarray, second: np.ndarray) -> float:
    """Mean cosine of the patches of either frame, `(C, r, c)`, to the most similar of the other."""
    one, other = (decode_descriptors(code).reshape(len(code), -1) for code in (first, second))
    cosine = one.T @ other
    return float(min(cosine.max(0).mean(), cosine.max(1).mean()))


@single_threaded_opencv()
def assign_shot_ids(frames: np.ndarray, cuts: list[int]) -> list[int]:
    """Number of the shot between each two cuts; one that returns after others keeps its own.

    A cutaway, a few black frames or somebody close before the camera interrupt a shot, which then
    goes on about where it was left. After a brief interruption that is taken for granted.

    Args:
        frames: (T, h, w, 3) uint8.
        cuts: first frames of new shots, as `find_cuts` returns them.
    """
    search, numbers, brief, lasting = _search(), [0], False, 0
    ends: dict[int, list[np.ndarray]] = {}
    for start, stop in pairwise([0, *cuts, len(frames)]):
        begin = [_small(frame) for frame in frames[start : min(stop, start + _CONTEXT)]]
        if start:
            unlike = {
                shot: min(_dissimilarity(search, a, b) for a in end for b in begin)
                for shot, end in list(ends.items())[-_REMEMBERED:]
                if shot != numbers[-1]
            }
            best = min(unlike, key=unlike.__getitem__, default=-1)
            if unlike.get(best, 1) > _DIFFERENT:
                # Flow will tell whether it is the same: what interrupts it may still cover a part.
                goes_on = brief and stop - start > _BRIEF and lasting != numbers[-1]
                best = lasting if goes_on else max(numbers) + 1
            numbers.append(best)
        ends.pop(numbers[-1], None)
        ends[numbers[-1]] = [_small(frame) for frame in frames[max(start, stop - _CONTEXT) : stop]]
        brief = stop - start <= _BRIEF
        lasting = lasting if brief else numbers[-1]
    return numbers


def _search() -> cv2.DISOpticalFlow:
    return cv2.DISOpticalFlow.create(cv2.DISOPTICAL_FLOW_PRESET_ULTRAFAST)


def _small(frame: np.ndarray) -> np.ndarray:
    return cv2.resize(frame, _SIZE, interpolation=cv2.INTER_AREA)


def _stays_different(search: cv2.DISOpticalFlow, small: list[np.ndarray], t: int) -> bool:
    """Whether no frame shortly before `t` returns in the frames from `t` on."""
    before, after = small[max(0, t - _CONTEXT) : t], small[t : t + _CONTEXT]
    return all(_dissimilarity(search, a, b) > _DIFFERENT for a in before for b in after)


def _dissimilarity(search: cv2.DISOpticalFlow, first: np.ndarray, second: np.ndarray) -> float:
    """1 - correlation of two small frames (contrast-invariant), after motion compensation."""
    gray1, gray2 = (cv2.cvtColor(image, cv2.COLOR_RGB2GRAY) for image in (first, second))
    # OpenCV takes None, against its stubs.
    found = search.calc(gray1, gray2, None)  # type: ignore[call-overload]
    flow = np.nan_to_num(found)
    warped = sample(second, flow)
    a, b = (image - image.mean((0, 1)) for image in (first.astype(np.float32), warped))
    variances = ((a * a).mean() + _NOISE) * ((b * b).mean() + _NOISE)
    return 1 - ((a * b).mean() + _NOISE) / np.sqrt(variances)
