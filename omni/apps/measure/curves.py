"""The columns of a measurement that plots and annotated videos show."""

from collections.abc import Mapping, Sequence
from typing import NamedTuple

import numpy as np

__all__ = ["POINT_COLORS", "Columns", "Curve", "list_curves"]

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

    points: tuple[str, ...]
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
        Curve(tuple(group), quantity, column_unit)
        for quantity, column_unit, groups in (
            ("x", unit, points),
            ("y", unit, points),
            ("speed", f"{unit}_per_{time_unit}", points),
            ("acceleration_along", f"{unit}_per_{time_unit}2", points),
            ("distance", unit, distances),
            ("angle", "deg", angles),
            ("angular_velocity", f"deg_per_{time_unit}", angles),
        )
        for group in groups
    ]
