"""Visualize measurements as video annotations, plots and heatmaps."""

import re
from collections.abc import Iterable, Iterator, Mapping, Sequence
from pathlib import Path

import cv2
import numpy as np

from omni.errors import OmniError
from omni.geometry.coords import rescale
from omni.io.tracks.api import Tracks
from omni.runtime.files import atomic_path, make_folder
from omni.viz.tracks import draw_tracks

__all__ = ["draw_measurements", "draw_heatmap", "plot_measurements"]

_COLUMN = re.compile(r"(.+)_(speed|distance|angle)_([^_]+(?:_per_[^_]+)?)")
"""Splits the name of a drawn column into label, quantity and unit."""

HEATMAP_OPACITY = 0.65
"""Opacity of a heat map over its frame."""

_LEVELS = np.arange(256, dtype=np.uint8)[:, None]
_TURBO = cv2.applyColorMap(_LEVELS, cv2.COLORMAP_TURBO)[:, 0, ::-1]
"""(256, 3) RGB, from blue to red."""

_WHITE = (255, 255, 255)
"""RGB color of lines and text."""

_DARK = (20, 20, 20)
"""RGB color of the outline of text."""

_Columns = Mapping[str, np.ndarray]
"""Columns (T,) of `omni.apps.measure.kinematics.measure_kinematics`."""


def draw_measurements(
    frames: Iterable[np.ndarray],
    tracks: Tracks,
    names: Sequence[str],
    columns: _Columns,
    distances: Sequence[Sequence[str]] = (),
    angles: Sequence[Sequence[str]] = (),
) -> Iterator[np.ndarray]:
    """Annotate frames with distances and angles, or with speeds if neither is requested.

    Args:
        frames: T frames (h, w, 3), uint8 RGB.
        tracks: N tracks over the same frames.
        names: Names of the tracks.
        columns: Columns returned by `measure_kinematics`.
        distances: Pairs of point names.
        angles: Triples of point names with the vertex second.

    Yields:
        Annotated uint8 RGB frames.
    """
    index = {name: k for k, name in enumerate(names)}
    labels = [
        ([index[name] for name in group], "", *_find_column(columns, "_".join([*group, quantity])))
        for quantity, groups in (("distance", distances), ("angle", angles))
        for group in groups
    ]
    if not labels:
        labels = [
            ([k], f"{name} ", *_find_column(columns, f"{name}_speed")) for name, k in index.items()
        ]
    for t, image in enumerate(draw_tracks(frames, tracks, trail=0)):
        size = image.shape[:2]
        positions = np.rint(rescale(tracks.tracks[:, t], tracks.size, size) - 0.5)
        scale = max(0.5, min(size) / 900)
        for group, name, values, unit in labels:
            if not (tracks.visible[group, t].all() and np.isfinite(values[t])):
                continue
            corners = positions[group].astype(np.int32)
            cv2.polylines(image, [corners], False, _WHITE, 1, cv2.LINE_AA)
            # Label the point, the vertex of an angle, or the midpoint of a distance.
            position = corners[1] if len(group) == 3 else corners.mean(0)
            x, y = (position + 8 * scale).astype(int).tolist()
            _draw_text(image, f"{name}{values[t]:.3g} {unit}", (x, y), scale)
        yield image


def _find_column(columns: _Columns, prefix: str) -> tuple[np.ndarray, str]:
    """Return the column whose name starts with a label and quantity, and its unit."""
    return next(
        (columns[f"{prefix}_{unit}"], unit.replace("_per_", "/"))
        for label, quantity, unit in _list_quantities(columns)
        if f"{label}_{quantity}" == prefix
    )


def _list_quantities(columns: _Columns) -> Iterator[tuple[str, ...]]:
    """Yield the label, quantity and unit of each speed, distance and angle."""
    for match in map(_COLUMN.fullmatch, columns):
        if match and match.expand(r"\1_\2_se_\3") in columns:
            yield match.groups()


def plot_measurements(path: Path, columns: _Columns, times: np.ndarray, time_unit: str) -> None:
    """Plot speeds, distances and angles over time, with bands of one standard error.

    Args:
        path: Output file, `.png`, `.svg` or `.pdf`.
        columns: Columns returned by `measure_kinematics`.
        times: (T,) timestamps.
        time_unit: Unit of `times`.

    Raises:
        OmniError: matplotlib is not installed, or the file cannot be written.
    """
    try:
        from matplotlib.figure import Figure
    except ImportError:
        raise OmniError('plots need matplotlib: pip install "omni-motion[science]"') from None
    panels: dict[tuple[str, str], list[str]] = {}
    for label, quantity, unit in _list_quantities(columns):
        panels.setdefault((quantity, unit), []).append(label)
    figure = Figure((9, 2.6 * len(panels)), layout="constrained")
    axes = np.ravel(figure.subplots(len(panels), sharex=True))
    for axis, ((quantity, unit), labels) in zip(axes, panels.items(), strict=True):
        for label in labels:
            values = columns[f"{label}_{quantity}_{unit}"]
            error = columns[f"{label}_{quantity}_se_{unit}"]
            axis.plot(times, values, label=label.replace("_", " "))
            axis.fill_between(times, values - error, values + error, alpha=0.25)
        axis.set_ylabel(f"{quantity} ({unit.replace('_per_', '/')})")
        axis.legend(loc="upper right", fontsize="small")
        axis.grid(alpha=0.3)
    axes[-1].set_xlabel(f"time ({time_unit})")
    make_folder(path.parent)
    with atomic_path(path) as temporary:
        figure.savefig(temporary, dpi=150)


def draw_heatmap(
    frame: np.ndarray,
    positions: np.ndarray,
    values: np.ndarray,
    side: float,
    limits: tuple[float, float],
    title: str,
) -> np.ndarray:
    """Overlay color-coded values on a frame and append a color bar.

    Args:
        frame: (H, W, 3) uint8 RGB frame.
        positions: (R, C, 2) positions of the values in pixels.
        values: (R, C) values. NaN values are not drawn.
        side: Side length in pixels of the square drawn for each value.
        limits: Lower and upper end of the color scale.
        title: Caption of the color bar.

    Returns:
        (H + 48, W, 3) uint8 RGB image.
    """
    low, high = limits
    known = np.isfinite(values) & np.isfinite(positions).all(-1)
    fraction = ((values[known] - low) / max(high - low, 1e-12)).clip(0, 1)
    colors = _TURBO[np.rint(255 * fraction).astype(int)]
    layer = frame.copy()
    corners = np.rint(positions[known][:, None] + np.array([[-0.5], [0.5]]) * side - 0.5).astype(
        int
    )
    for (start, end), color in zip(corners.tolist(), colors.tolist(), strict=True):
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
    """Draw white text with a dark outline, in place."""
    for color, width in ((_DARK, 3), (_WHITE, 1)):
        cv2.putText(
            image, text, position, cv2.FONT_HERSHEY_SIMPLEX, scale, color, width, cv2.LINE_AA
        )
