"""What rests in the picture: its flow is zero, and need not be found.

A white wall or the floor of an arena has no texture. Flow there follows whatever moves nearby, by
many pixels, and closes its cycles as well as the true one. Only the other frames of the video tell
that nothing moved, and only where the camera rests: what a frame shows is compared with the median
of its shot, as in background subtraction.
"""

from collections.abc import Sequence
from dataclasses import dataclass
from functools import lru_cache

import cv2
import numpy as np

from omni.geometry.coords import length
from omni.preprocess.flow.warp import sample
from omni.preprocess.static_overlay import find_overlay

__all__ = ["StaticBackground"]

_SAMPLED = 25  # frames of which a background is the median
_SOFTNESS = 1.0  # pixels, standard deviation of the blur that removes noise
_SHADOW, _BLACK = 0.3, 8.0  # share by which light may change grey levels, counted from below 0
_SLOPE, _SLOPES = 1.5, 0.3  # grey levels a pixel, and share of them, by which gradients may differ
_CHANGE, _AROUND = 2.0, 33  # grey levels by which a pixel may change more than those around it
_TEXTURE = 2.0  # grey levels a pixel from which texture tells its own motion
_FINE = 1.0  # pixels below which the flow that it tells is kept
_TOLD = 30  # pixels of resting texture in an area at rest
_CAMERA = 0.15  # share of all texture that rests if the camera does: .2 to .9, of others below .03
_DRIFT = 0.25  # pixels by which the background may shift if the camera rests
_SINGLE = 2.0  # factor by which a single frame may miss these two
_EXPLAINED = 0.7  # share of a change that the flow of what has moved leaves unexplained at most
_KEPT = 48  # frames whose views are kept: those of a long flow and all between them


class StaticBackground:
    """What rests in each frame of a video.

    Args:
        frames: `(T, h, w, 3)` uint8 RGB.
        shots: `(T,)` number of each frame's shot.
    """

    def __init__(self, frames: np.ndarray, shots: np.ndarray):
        self._overlay = find_overlay(frames)
        backgrounds = dict[int, _Background]()
        for shot in np.unique(shots).tolist():
            shown = np.flatnonzero(shots == shot)
            chosen = np.unique(np.linspace(0, len(shown) - 1, _SAMPLED).astype(int))
            background = _Background([frames[t] for t in shown[chosen]])
            if background.rests:
                backgrounds[shot] = background

        def look(frame: int) -> _View | None:
            background = backgrounds.get(int(shots[frame]))
            return background.view(frames[frame]) if background else None

        self._view = lru_cache(_KEPT)(look)

    def zero_static_flow(self, source: int, target: int, flow: np.ndarray) -> np.ndarray:
        """`flow` `(h, w, 2)` between two frames, in pixels, with zeros for what rests.

        These are overlays such as logos, and, while the camera rests, the background. There flow
        of less than a pixel is kept on texture: things may tremble, or be strained.
        """
        rests = np.zeros(flow.shape[:2], bool) if self._overlay is None else self._overlay
        before, after = self._view(source), self._view(target)
        if before and after:
            fine = before.textured & (length(flow) < _FINE)
            rests = rests | (before.background & ~fine & ~_departed(before, after, flow))
        return np.where(rests[..., None], np.float32(0), flow)


@dataclass(frozen=True)
class _View:
    """A frame's smoothed grey levels, where it has texture, and where it shows the background."""

    gray: np.ndarray
    textured: np.ndarray
    background: np.ndarray


def _departed(before: _View, after: _View, flow: np.ndarray) -> np.ndarray:
    """`(h, w)` bool: what seemed to be background in one frame and has moved in the other.

    An animal that rests in most frames is part of their median. Where the background is no longer
    seen it was either covered, or it has moved: then flow explains what has changed where it leads.
    """
    _, labels = cv2.connectedComponents(_byte(before.background & ~after.background))
    changed, there = labels > 0, sample(after.gray, flow)
    by_flow, at_rest = (
        np.bincount(labels[changed], np.abs(there - gray)[changed] + _CHANGE, minlength=1)
        for gray in (before.gray, sample(before.gray, flow))
    )
    return (by_flow < _EXPLAINED * at_rest)[labels]


class _Background:
    """The median of some frames of a shot, uint8 RGB, and whether the camera rests."""

    def __init__(self, frames: Sequence[np.ndarray]):
        seen = list(map(_smooth, frames))
        slopes = list(map(_slopes, seen))
        self._gray, self._slopes = np.median(seen, axis=0), np.median(slopes, axis=0)
        self._fine_slopes = _slopes(_fine(self._gray))
        # An even thing in front of such texture does not look like it.
        self._telling = length(self._slopes) > _SLOPE / (1 - _SLOPES)
        textured = list(map(_steep, slopes))
        shown = list(map(self._shown_in, seen, slopes))
        enough = np.logical_and(shown, textured).sum() > _CAMERA * np.sum(textured)
        self.rests = bool(
            enough and np.quantile(list(map(self._shift, seen, shown)), 0.75) < _DRIFT
        )

    def view(self, frame: np.ndarray) -> _View | None:
        """What a frame, uint8 RGB, shows of the background; None if the camera has moved."""
        gray = _smooth(frame)
        slopes = _slopes(gray)
        shown, textured = self._shown_in(gray, slopes), _steep(slopes)
        enough = _SINGLE * (shown & textured).sum() > _CAMERA * textured.sum()
        if not enough or self._shift(gray, shown) > _SINGLE * _DRIFT:
            return None
        return _View(gray, cv2.dilate(_byte(textured), np.ones((5, 5), np.uint8)) > 0, shown)

    def _shift(self, gray: np.ndarray, shown: np.ndarray) -> float:
        """Pixels by which what a frame seems to show of the background has moved as a whole.

        Faint texture, and an edge along the motion, look the same pixel by pixel while the camera
        drifts. All of them together tell it (one step of Lucas and Kanade, 1981).
        """
        inner = cv2.erode(_byte(shown), np.ones((9, 9), np.uint8)) > 0
        slopes = self._fine_slopes[inner]
        change = _fine(self._gray - gray)[inner].clip(-_CHANGE, _CHANGE)
        return float(np.hypot(*np.linalg.solve(slopes.T @ slopes + np.eye(2), change @ slopes)))

    def _shown_in(self, gray: np.ndarray, slopes: np.ndarray) -> np.ndarray:
        """`(h, w)` bool: where a frame, smoothed, and its gradient show the background.

        Whole areas do, in which some texture rests. The middle of an even thing that moves slowly
        has not changed, either.
        """
        change = gray - self._gray
        alike = np.abs(change) < _SHADOW * (self._gray + _BLACK)
        apart = length(slopes - self._slopes)
        alike &= apart < _SLOPE + _SLOPES * length(self._slopes)
        # A shadow changes an area evenly, a pale thing that moves over it does not.
        share = np.maximum(_around(alike.astype(np.float32)), 1e-3)
        uneven = alike & (np.abs(change - _around(change * alike) / share) > _CHANGE)
        alike &= cv2.medianBlur(_byte(uneven), 5) == 0
        areas = cv2.erode(_byte(alike), np.ones((3, 3), np.uint8))
        count, labels = cv2.connectedComponents(areas, connectivity=4)
        rests = np.bincount(labels[self._telling], minlength=count) > _TOLD
        rests[0] = False
        return rests[labels]


def _smooth(image: np.ndarray) -> np.ndarray:
    """Grey levels `(h, w)` float32 without noise."""
    gray = cv2.cvtColor(np.asarray(image), cv2.COLOR_RGB2GRAY).astype(np.float32)
    return cv2.GaussianBlur(gray, (0, 0), _SOFTNESS)


def _slopes(gray: np.ndarray) -> np.ndarray:
    """Gradient `(h, w, 2)`, grey levels a pixel."""
    return cv2.merge([cv2.Sobel(gray, cv2.CV_32F, *axes, scale=1 / 8) for axes in ((1, 0), (0, 1))])


def _fine(gray: np.ndarray) -> np.ndarray:
    """Grey levels less their local mean, which light changes."""
    return gray - cv2.blur(gray, (9, 9))


def _around(values: np.ndarray) -> np.ndarray:
    return cv2.blur(values, (_AROUND, _AROUND))


def _steep(slopes: np.ndarray) -> np.ndarray:
    return length(slopes) > _TEXTURE


def _byte(mask: np.ndarray) -> np.ndarray:
    return mask.view(np.uint8)
