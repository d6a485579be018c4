"""Choose the curves that show a measurement, and plot them with the trajectories of the points."""

from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import TYPE_CHECKING, Any, NamedTuple

import numpy as np

from omni.runtime.files import atomic_path, make_folder
from omni.runtime.packages import explain_missing_packages

if TYPE_CHECKING:
    from matplotlib.axes import Axes

__all__ = ["POINT_COLORS", "Columns", "Curve", "list_curves", "plot_measurements"]

PANEL_INCHES = (5.5, 2.5)
"""Width and height of a panel over time. The trajectories take the height of two."""

Columns = Mapping[str, np.ndarray]
"""Columns (T,) of `omni.apps.measure.kinematics.measure_kinematics`."""

POINT_COLORS = np.array(
    [
        (30, 130, 230),
        (245, 130, 30),
        (40, 170, 80),
        (225, 50, 60),
        (150, 100, 220),
        (0, 185, 200),
        (230, 100, 190),
        (175, 165, 20),
    ],
    np.uint8,
)
"""(8, 3) RGB colors of the points in turn, which show on white paper and on video."""


class Curve(NamedTuple):
    """A quantity over time.

    Attributes:
        points: Names of the one to three points that it belongs to.
        quantity: Its name in the columns, such as `angular_velocity`.
        column_unit: Its unit in the columns, such as `deg_per_s`.
    """

    points: Sequence[str]
    quantity: str
    column_unit: str

    @property
    def column(self) -> str:
        """Name of the column of its values."""
        return "_".join([*self.points, self.quantity, self.column_unit])

    @property
    def error_column(self) -> str:
        """Name of the column of its standard errors."""
        return "_".join([*self.points, self.quantity, "se", self.column_unit])

    @property
    def unit(self) -> str:
        """Its unit for a reader, such as `deg/s`."""
        return self.column_unit.replace("_per_", "/")


def list_curves(
    names: Sequence[str],
    distances: Sequence[Sequence[str]],
    angles: Sequence[Sequence[str]],
    unit: str,
    time_unit: str,
) -> list[Curve]:
    """List the curves of points, pairs and triples, given the units of length and time."""
    points = [[name] for name in names]
    return [
        *(Curve(point, axis, unit) for axis in "xy" for point in points),
        *(Curve(point, "speed", f"{unit}_per_{time_unit}") for point in points),
        *(Curve(point, "acceleration_along", f"{unit}_per_{time_unit}2") for point in points),
        *(Curve(pair, "distance", unit) for pair in distances),
        *(Curve(triple, "angle", "deg") for triple in angles),
        *(Curve(triple, "angular_velocity", f"deg_per_{time_unit}") for triple in angles),
    ]


def plot_measurements(
    path: Path, columns: Columns, curves: Sequence[Curve], times: np.ndarray, time_unit: str
) -> None:
    """Plot the trajectories, and each quantity over time with a band of one standard error.

    The `path` is a `.png`, `.svg` or `.pdf` file, and `times` (T,) are in `time_unit`.

    Raises:
        OmniError: matplotlib is not installed, or the file cannot be written.
    """
    with explain_missing_packages("a plot", "science"):
        from matplotlib.figure import Figure
    panels: dict[str, list[Curve]] = {}
    for curve in curves:
        panels.setdefault(curve.quantity, []).append(curve)
    others = [quantity for quantity in panels if quantity not in ("x", "y")]
    if len(others) % 2:
        others.insert(2, others[2])  # the distance, which then takes a whole row
    rows: list[Any] = [["paths", "x"], ["paths", "y"], *np.reshape(others, (-1, 2)).tolist()]
    width, height = PANEL_INCHES
    figure = Figure((2 * width, len(rows) * height), layout="constrained")
    axes = figure.subplot_mosaic(rows)
    _plot_trajectories(axes["paths"], columns, panels["x"], panels["y"])
    for quantity, panel in panels.items():
        _plot_over_time(axes[quantity], columns, panel, times, time_unit)
    make_folder(path.parent)
    with atomic_path(path) as temporary:
        figure.savefig(temporary, dpi=150)


def _plot_trajectories(
    axis: Axes, columns: Columns, x_curves: Sequence[Curve], y_curves: Sequence[Curve]
) -> None:
    """Draw the path of each point to scale, with a square at its start. Its legend serves all."""
    for k, (x_curve, y_curve) in enumerate(zip(x_curves, y_curves, strict=True)):
        x, y = columns[x_curve.column], columns[y_curve.column]
        _plot_line(axis, x, y, columns, x_curve, k)
        start = np.isfinite(x).argmax()
        axis.plot(x[start], y[start], "s", color=_get_color(k))
    axis.plot([], [], "s", color="gray", label="start")
    if any(_find_interpolated(columns, curve).any() for curve in x_curves):
        axis.plot([], [], "o", color="gray", markerfacecolor="white", label="interpolated")
    axis.set_aspect("equal", "datalim")
    axis.set_title("trajectories")
    axis.set_xlabel(_describe_axis(x_curves[0]))
    axis.set_ylabel(_describe_axis(y_curves[0]))
    axis.legend(fontsize="small")
    axis.grid(alpha=0.3)


def _plot_over_time(
    axis: Axes, columns: Columns, curves: Sequence[Curve], times: np.ndarray, time_unit: str
) -> None:
    """Draw the curves of one quantity with their error bands."""
    for k, curve in enumerate(curves):
        values = columns[curve.column]
        error = columns[curve.error_column]
        _plot_line(axis, times, values, columns, curve, k)
        axis.fill_between(times, values - error, values + error, color=_get_color(k), alpha=0.25)
    axis.set_xlim(times[0], times[-1])
    axis.set_xlabel(f"time ({time_unit})")
    axis.set_ylabel(_describe_axis(curves[0]))
    if len(curves[0].points) > 1:
        axis.legend(fontsize="small")
    axis.grid(alpha=0.3)


def _plot_line(
    axis: Axes, x: np.ndarray, y: np.ndarray, columns: Columns, curve: Curve, index: int
) -> None:
    """Draw values (T,) with a dot each, so that one between two gaps shows, or else a ring."""
    color = _get_color(index)
    # Matplotlib omits a label that starts with an underscore.
    label = " " + _escape(", ".join(curve.points))
    axis.plot(x, y, ".-", color=color, markersize=3, linewidth=1.2, label=label)
    interpolated = _find_interpolated(columns, curve)
    axis.plot(x[interpolated], y[interpolated], "o", color=color, markersize=4, mfc="white")


def _find_interpolated(columns: Columns, curve: Curve) -> np.ndarray:
    """Return the (T,) mask of the frames in which a point of a curve is interpolated."""
    return np.any([columns[f"{name}_interpolated"] for name in curve.points], 0)


def _get_color(index: int) -> tuple[float, ...]:
    return tuple(POINT_COLORS[index % len(POINT_COLORS)] / 255)


def _describe_axis(curve: Curve) -> str:
    quantity = curve.quantity.replace("_along", " along\nthe path").replace("_", " ")
    unit = curve.unit[:-1] + "²" if curve.quantity == "acceleration_along" else curve.unit
    return _escape(f"{quantity} ({unit})")


def _escape(text: str) -> str:
    """Keep Matplotlib from reading a user's text as a formula."""
    return text.replace("$", r"\$")
