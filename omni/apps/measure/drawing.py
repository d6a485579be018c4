"""Visualize measurements as video annotations and heatmaps."""

from collections.abc import Iterable, Iterator, Sequence
from itertools import product

import cv2
import numpy as np

from omni.apps.measure.plotting import POINT_COLORS, Columns, Curve
from omni.geometry.coords import rescale
from omni.io.tracks.api import Tracks
from omni.viz.tracks import draw_tracks

__all__ = ["draw_measurements", "draw_heatmap"]

HEATMAP_OPACITY = 0.65
"""Opacity of a heat map over its frame."""

_LEVELS = np.arange(256, dtype=np.uint8)[:, None]
_TURBO = cv2.applyColorMap(_LEVELS, cv2.COLORMAP_TURBO)[:, 0, ::-1]
"""(256, 3) RGB, from blue to red."""

_WHITE = (255, 255, 255)
"""RGB color of lines and text."""


def draw_measurements(
    frames: Iterable[np.ndarray],
    tracks: Tracks,
    names: Sequence[str],
    columns: Columns,
    curves: Sequence[Curve],
) -> Iterator[np.ndarray]:
    """Name the points in T frames (h, w, 3) of uint8 RGB; show distances and angles, or speeds.

    The `tracks` are NaN where they are not measured. Interpolated positions are not `visible`, and
    become rings.
    """
    index = {name: k for k, name in enumerate(names)}
    shown = [curve for curve in curves if curve.quantity in ("distance", "angle")]
    shown = shown or [curve for curve in curves if curve.quantity == "speed"]
    colors = np.resize(POINT_COLORS, (len(names), 3))
    for t, image in enumerate(draw_tracks(frames, tracks, trail=0, colors=colors)):
        size = image.shape[:2]
        positions = np.rint(rescale(tracks.tracks[:, t], tracks.size, size) - 0.5)
        labels: dict[tuple[int, ...], str] = {
            (k,): name if tracks.visible[k, t] else f"{name} (interpolated)"
            for name, k in index.items()
            if np.isfinite(positions[k]).all()
        }
        for curve in shown:
            if not np.isfinite(value := columns[curve.column][t]):
                continue
            group = [index[name] for name in curve.points]
            cv2.polylines(image, [positions[group].astype(np.int32)], False, _WHITE, 1, cv2.LINE_AA)
            # Label the point, the vertex of an angle, or the midpoint of a distance.
            anchor = (group[1],) if len(group) == 3 else tuple(group)
            number = np.format_float_positional(value, 3, fractional=False, trim="-")
            labels[anchor] = f"{labels.get(anchor, '')} {number} {curve.unit}".lstrip()
        anchors = np.array([positions[list(anchor)].mean(0) for anchor in labels])
        _draw_labels(image, list(labels.values()), anchors)
        yield image


def _draw_labels(image: np.ndarray, texts: Sequence[str], anchors: np.ndarray) -> None:
    """Write each text at the corner of its position (N, 2) where it covers the least, in place."""
    scale = max(0.5, min(image.shape[:2]) / 900)
    gap = round(12 * scale)
    taken = np.zeros(image.shape[:2], np.uint8)
    for x, y in anchors.astype(int).tolist():
        cv2.circle(taken, (x, y), gap, 1, cv2.FILLED)
    for text, (x, y) in zip(texts, anchors.astype(int).tolist(), strict=True):
        (width, ascent), descent = cv2.getTextSize(text, cv2.FONT_HERSHEY_SIMPLEX, scale, 1)
        height = ascent + descent
        boxes = []
        for top, left in product((y - gap - height, y + gap), (x + gap, x - gap - width)):
            row = max(0, min(top, image.shape[0] - height))
            column = max(0, min(left, image.shape[1] - width))
            boxes.append((slice(row, row + height), slice(column, column + width)))
        rows, columns = min(boxes, key=lambda box: taken[box].sum())
        taken[rows, columns] = 1
        image[rows, columns] //= 3
        _draw_text(image, text, (columns.start, rows.start + ascent), scale)


def draw_heatmap(
    frame: np.ndarray,
    positions: np.ndarray,
    values: np.ndarray,
    side: float,
    limits: tuple[float, float],
    title: str,
) -> np.ndarray:
    """Overlay color-coded values on an (H, W, 3) uint8 RGB frame; append a color bar of 48 rows.

    Each of the (R, C) `values` that is not NaN is a square of `side` pixels at its pixel position
    (R, C, 2). The color scale spans the `limits`, and has the caption `title`.
    """
    low, high = limits
    known = np.isfinite(values) & np.isfinite(positions).all(-1)
    fraction = ((values[known] - low) / max(high - low, 1e-12)).clip(0, 1)
    colors = _TURBO[np.rint(255 * fraction).astype(int)]
    layer = frame.copy()
    corners = np.rint(positions[known][:, None] + np.array([[-0.5], [0.5]]) * side - 0.5)
    for (start, end), color in zip(corners.astype(int).tolist(), colors.tolist(), strict=True):
        cv2.rectangle(layer, start, end, color, cv2.FILLED)
    image = cv2.addWeighted(frame, 1 - HEATMAP_OPACITY, layer, HEATMAP_OPACITY, 0)
    return np.concatenate([image, _draw_colorbar(frame.shape[1], low, high, title)])


def _draw_colorbar(width: int, low: float, high: float, title: str) -> np.ndarray:
    """Draw a (48, W, 3) color bar labeled at both ends and in the middle."""
    strip = np.zeros((48, width, 3), np.uint8)
    strip[6:20, 10 : width - 10] = _TURBO[np.linspace(0, 255, width - 20).astype(int)]
    middle = f"{title}: {(low + high) / 2:.3g}"
    for text, fraction in ((f"{low:.3g}", 0.0), (middle, 0.5), (f"{high:.3g}", 1.0)):
        (length, _), _ = cv2.getTextSize(text, cv2.FONT_HERSHEY_SIMPLEX, 0.45, 1)
        _draw_text(strip, text, (round(10 + fraction * (width - 20 - length)), 38), 0.45)
    return strip


def _draw_text(image: np.ndarray, text: str, position: tuple[int, int], scale: float) -> None:
    """Draw white text in place, from the left end of its baseline."""
    cv2.putText(image, text, position, cv2.FONT_HERSHEY_SIMPLEX, scale, _WHITE, 1, cv2.LINE_AA)
