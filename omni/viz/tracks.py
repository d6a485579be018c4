"""Draw point tracks on video frames.

Shapes: T frames, N tracks, h x w image size. Tracks are scaled to the image size, and the position
x is drawn at the array index x - 0.5.
"""

import math
from collections.abc import Iterable, Iterator
from typing import Literal

import cv2
import numpy as np

from omni.geometry.coords import length, rescale
from omni.geometry.splines import piecewise_linear
from omni.io.tracks.api import Tracks

__all__ = ["draw_tracks", "track_colors", "value_colors"]

# Bright colors of similar lightness that stand out on grass, sand, skin and asphalt.
_RAINBOW = np.array(
    [
        (255, 70, 90),
        (255, 145, 40),
        (255, 225, 60),
        (130, 230, 70),
        (30, 215, 175),
        (60, 165, 255),
        (145, 110, 255),
        (245, 90, 215),
    ],
    np.float32,
)
_SUBPIXEL_BITS = 4
"""Fractional bits of OpenCV drawing coordinates, for a resolution of 1/16 px."""

_MAX_TRAIL_SPACINGS = 2.5
"""Limit on the median trail length, in track spacings, so that trails do not cover the frame."""

_MAX_SIGMA_FRACTION = 0.25
"""Occluded points whose sigma exceeds this fraction of the short side are not drawn."""

_MIN_CAMERA_STEP_PX = 0.3
"""Motion of the camera below which trails are not warped, which would blur them."""

_FixedPoints = tuple[np.ndarray, np.ndarray]
"""Fixed-point coordinates (N, 2) and an (N,) mask of the valid points."""


def track_colors(query_points: np.ndarray, size: tuple[int, int]) -> np.ndarray:
    """Assign each track a color from a slanted rainbow over the frame.

    The color depends only on the query position, so it is stable across subsets and methods.

    Args:
        query_points: (N, 3) queries (t, y, x) in pixels.
        size: (H, W) size of the video.

    Returns:
        (N, 3) uint8 RGB colors.
    """
    _, y, x = np.asarray(query_points, np.float32).reshape(-1, 3).T
    positions = np.clip(0.8 * y / size[0] + 0.2 * x / size[1], 0, 1) * (len(_RAINBOW) - 1)
    return np.rint(piecewise_linear(positions, np.arange(len(_RAINBOW)), _RAINBOW)).astype(np.uint8)


def value_colors(tracks: Tracks, quantity: Literal["sigma", "speed", "visibility"]) -> np.ndarray:
    """Color-code a quantity of the tracks from green to red, as (T, N, 3) uint8 RGB.

    Args:
        tracks: N tracks over T frames.
        quantity: `sigma` (from 0 to 1% of the frame height), `speed` (from 0 to the 95th
            percentile) or `visibility` (from 1 to 0).
    """
    if quantity == "visibility":
        fraction = 1 - tracks.visibility_or_flags
    elif quantity == "sigma":
        fraction = tracks.sigma / np.float32(tracks.size[0] / 100)
    else:
        steps = np.diff(tracks.tracks, axis=1, prepend=tracks.tracks[:, :1])
        speed = np.hypot(steps[..., 0], steps[..., 1])
        fraction = speed / max(1e-6, float(np.nanpercentile(speed, 95)))
    hue = 60 * (1 - np.clip(np.nan_to_num(fraction, nan=1.0), 0, 1))
    full = np.full_like(hue, 255)
    hsv = np.stack([hue, 0.8 * full, full], -1).astype(np.uint8)
    return cv2.cvtColor(hsv, cv2.COLOR_HSV2RGB).transpose(1, 0, 2)


def draw_tracks(
    frames: Iterable[np.ndarray],
    tracks: Tracks,
    trail: int = 12,
    colors: np.ndarray | None = None,
    numbered: bool = False,
    camera: np.ndarray | None = None,
    times: range | None = None,
) -> Iterator[np.ndarray]:
    """Draw anti-aliased tracks with fading trails on copies of the frames.

    Visible points are discs. Occluded points are rings with dashed trails, and are omitted if their
    position is very uncertain, as after a cut. Small frames are enlarged by an integer factor to a
    short side of about 480 px.

    Args:
        frames: T frames (h, w, 3), uint8 RGB, of any size.
        tracks: N tracks over the same frames. Non-finite positions are skipped.
        trail: Age in frames at which a trail has faded to 5%. Dense, fast tracks fade sooner. 0
            disables trails.
        colors: (N, 3) or (T, N, 3) uint8 RGB colors. Defaults to `track_colors`.
        numbered: Label each visible point with its track index.
        camera: (T, 2, 3) affine maps from each frame to any one frame, in pixels of the tracks.
            Trails then stay on the scene, so that only what moves through it has one.
        times: Indices of the `frames` in the tracks, if they are only some.

    Yields:
        T annotated uint8 RGB frames.
    """
    if colors is None:
        colors = track_colors(tracks.query_points, tracks.size)
    max_visible = int(tracks.visible.sum(0).max(initial=0))
    # Trails accumulate in one premultiplied RGBA layer that is dimmed every frame, so the cost does
    # not depend on their length.
    layer: np.ndarray | None = None
    previous: _FixedPoints | None = None
    for t, frame in zip(times or range(tracks.tracks.shape[1]), frames, strict=True):
        canvas = _enlarge(frame)
        size = canvas.shape[:2]
        frame_colors = colors if colors.ndim == 2 else colors[t]
        line_scale = _choose_line_scale(size, max_visible)
        lost = ~tracks.visible[:, t] & (tracks.sigma[:, t] > _MAX_SIGMA_FRACTION * min(tracks.size))
        xy = np.where(lost[:, None], np.float32(np.nan), tracks.tracks[:, t])
        current = _to_fixed_point(rescale(xy, tracks.size, size), size)
        if layer is None or previous is None:
            layer = np.zeros((*size, 4), np.uint8)
        elif trail > 0:
            if camera is not None:
                layer, previous = _follow_camera(
                    layer, previous, camera[t - 1 : t + 1], tracks.size
                )
            visible = tracks.visible[:, t - 1] & tracks.visible[:, t]
            # Truncated, not rounded: rounding would never bring a small value down to 0.
            fade_rate = max(
                1 / trail,
                _measure_relative_speed(previous, current, visible, size) / _MAX_TRAIL_SPACINGS,
            )
            layer = cv2.convertScaleAbs(layer, alpha=0.05**fade_rate, beta=-0.5)
            _draw_segments(layer, previous, current, visible, frame_colors, line_scale)
        marks = layer.copy()
        _draw_points(marks, current, tracks.visible[:, t], frame_colors, line_scale)
        if numbered:
            _draw_numbers(marks, current, tracks.visible[:, t], frame_colors, line_scale)
        yield _composite(canvas, marks)
        previous = current


def _follow_camera(
    layer: np.ndarray, positions: _FixedPoints, maps: np.ndarray, video_size: tuple[int, int]
) -> tuple[np.ndarray, _FixedPoints]:
    """Move trails and their ends to the next frame, given the camera maps (2, 2, 3) of both."""
    height, width = layer.shape[:2]
    step = cv2.invertAffineTransform(maps[1]) @ np.vstack([maps[0], (0, 0, 1)])
    step[:, 2] *= height / video_size[0]
    if (np.abs(step - np.eye(2, 3)) @ (width, height, 1)).max() < _MIN_CAMERA_STEP_PX:
        return layer, positions
    points, valid = positions
    moved = np.rint(points @ step[:, :2].T + step[:, 2] * (1 << _SUBPIXEL_BITS)).astype(np.int64)
    return cv2.warpAffine(layer, step, (width, height)), (moved, valid)


def _measure_relative_speed(
    previous: _FixedPoints, current: _FixedPoints, visible: np.ndarray, size: tuple[int, int]
) -> float:
    """Return the median step of the visible tracks in track spacings, or infinity without any."""
    if not visible.any():
        return math.inf
    steps = length((current[0] - previous[0])[visible]) / (1 << _SUBPIXEL_BITS)
    return float(np.median(steps)) / _estimate_spacing(size, int(visible.sum()))


def _enlarge(frame: np.ndarray) -> np.ndarray:
    """Upscale a small frame by an integer factor, to a short side of about 480 pixels."""
    # Very elongated frames must not outgrow what video encoders take.
    factor = max(1, min(round(480 / min(frame.shape[:2])), 3840 // max(frame.shape[:2])))
    if factor == 1:
        return np.ascontiguousarray(frame)
    return cv2.resize(frame, None, fx=factor, fy=factor, interpolation=cv2.INTER_CUBIC)


def _to_fixed_point(xy: np.ndarray, size: tuple[int, int]) -> _FixedPoints:
    """Convert (N, 2) positions to OpenCV fixed-point coordinates and an (N,) validity mask.

    OpenCV puts pixel centers at integers. Distant positions are clipped to avoid overflow.
    """
    valid = np.isfinite(xy).all(1)
    limit = 4.0 * max(size)
    index = np.clip(np.where(valid[:, None], xy, 0) - 0.5, -limit, limit)
    return np.rint(index * (1 << _SUBPIXEL_BITS)).astype(np.int64), valid


def _is_near_image(points: np.ndarray, size: tuple[int, int], margin: float) -> np.ndarray:
    """Test which (N, 2) fixed-point positions lie within `margin` pixels of the image."""
    high = np.array([size[1], size[0]]) + margin
    index = points / (1 << _SUBPIXEL_BITS)
    return np.all((index >= -margin) & (index <= high), axis=1)


def _choose_line_scale(size: tuple[int, int], count: int) -> float:
    """Return the scale of lines and markers: 1 at 480p, and smaller for dense tracks."""
    return min(min(size) / 480, _estimate_spacing(size, count) / 14)


def _estimate_spacing(size: tuple[int, int], count: int) -> float:
    """Return the spacing in pixels of `count` points spread evenly over an image."""
    return math.sqrt(size[0] * size[1] / max(1, count))


def _draw_segments(
    layer: np.ndarray,
    start: _FixedPoints,
    end: _FixedPoints,
    visible: np.ndarray,
    colors: np.ndarray,
    line_scale: float,
) -> None:
    """Draw the newest segment of each trail; `visible` (N,) marks those with both ends visible."""
    a, valid_a = start
    b, valid_b = end
    size = layer.shape[:2]
    full = max(1, round(2 * line_scale))
    thin = max(1, round(line_scale))
    # Draw half of each occluded step, which produces a dashed line.
    b = np.where(visible[:, None], b, (a + b) // 2)
    drawn = valid_a & valid_b & (a != b).any(1)
    drawn &= _is_near_image(a, size, 4) | _is_near_image(b, size, 4)
    for occluded in (True, False):
        rows = drawn & (visible != occluded)
        rgba = _premultiply(colors[rows], 0.5 if occluded else 0.9)
        width = thin if occluded else full
        for p, q, color in zip(a[rows].tolist(), b[rows].tolist(), rgba, strict=True):
            cv2.line(layer, p, q, color, width, cv2.LINE_AA, _SUBPIXEL_BITS)


def _draw_points(
    layer: np.ndarray,
    positions: _FixedPoints,
    visible: np.ndarray,
    colors: np.ndarray,
    line_scale: float,
) -> None:
    """Draw rings for occluded points, then outlined discs for visible points."""
    points, valid = positions
    size = layer.shape[:2]
    radius = 3.2 * line_scale
    subpixels = 1 << _SUBPIXEL_BITS
    disc = round(radius * subpixels)
    rim = round((radius + 0.9 * line_scale) * subpixels)
    ring = round(0.8 * radius * subpixels)

    drawable = valid & _is_near_image(points, size, 2 * radius)
    occluded = drawable & ~visible
    width = max(1, round(line_scale))
    rgba = _premultiply(colors[occluded], 0.75)
    for p, color in zip(points[occluded].tolist(), rgba, strict=True):
        cv2.circle(layer, p, ring, color, width, cv2.LINE_AA, _SUBPIXEL_BITS)
    rgba = _premultiply(colors[drawable & visible], 1.0)
    for p, color in zip(points[drawable & visible].tolist(), rgba, strict=True):
        cv2.circle(layer, p, rim, (14, 14, 14, 200), cv2.FILLED, cv2.LINE_AA, _SUBPIXEL_BITS)
        cv2.circle(layer, p, disc, color, cv2.FILLED, cv2.LINE_AA, _SUBPIXEL_BITS)


def _draw_numbers(
    layer: np.ndarray,
    positions: _FixedPoints,
    visible: np.ndarray,
    colors: np.ndarray,
    line_scale: float,
) -> None:
    points, valid = positions
    drawable = np.flatnonzero(valid & visible & _is_near_image(points, layer.shape[:2], 0))
    rgba = _premultiply(colors[drawable], 1.0)
    origins = (points[drawable] >> _SUBPIXEL_BITS) + round(5 * line_scale)
    for index, (x, y), color in zip(drawable.tolist(), origins.tolist(), rgba, strict=True):
        font = cv2.FONT_HERSHEY_SIMPLEX
        scale = 0.4 * max(0.8, line_scale)
        cv2.putText(layer, str(index), (x, y), font, scale, color, 1, cv2.LINE_AA)


def _premultiply(colors: np.ndarray, opacity: float) -> list[list[float]]:
    """Convert (N, 3) RGB colors to premultiplied RGBA lists for OpenCV."""
    alpha = np.full((len(colors), 1), 255.0)
    return (np.concatenate([colors, alpha], 1) * opacity).round().tolist()


def _composite(frame: np.ndarray, layer: np.ndarray) -> np.ndarray:
    """Composite a premultiplied RGBA layer over an opaque frame."""
    transparency = cv2.cvtColor(255 - layer[..., 3], cv2.COLOR_GRAY2RGB)
    background = cv2.multiply(frame, transparency, scale=1 / 255)
    return cv2.add(background, cv2.cvtColor(layer, cv2.COLOR_RGBA2RGB))
