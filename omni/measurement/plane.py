"""The plane in which something is measured: where its pixels lie, in units of length."""

from dataclasses import dataclass

import cv2
import numpy as np

from omni.errors import OmniError
from omni.geometry.coords import length, transform_points

__all__ = ["Plane"]


@dataclass(frozen=True)
class Plane:
    """Coordinates in a plane: x to the right and y up, unless it was given another direction.

    Attributes:
        matrix: (3, 3) of pixels, whose y points down, to the plane.
        unit: of its lengths.
    """

    matrix: np.ndarray
    unit: str = "px"

    @classmethod
    def from_image_size(cls, size: tuple[int, int]) -> "Plane":
        """The picture (H, W) itself, in pixels from its lower left corner.

        >>> Plane.of_picture((100, 200)).locate(np.array([30.0, 80.0])).tolist()
        [30.0, 20.0]
        """
        return cls(np.array([[1.0, 0, 0], [0, -1, size[0]], [0, 0, 1]]))

    def with_scale(self, ends: np.ndarray, distance: float, unit: str) -> "Plane":
        """The same plane where the distance between two pixels (2, 2) is known.

        Raises:
            OmniError: they are the same, or it is not positive.
        """
        apart = float(length(np.diff(self.locate(ends), axis=0)[0]))
        if not (apart > 0 and distance > 0):
            raise OmniError(
                "the scale has no length: give two different points and the distance between them, "
                "as 0,100,50:0,100,450=42mm"
            )
        factor = distance / apart
        return Plane(np.diag([factor, factor, 1]) @ self.matrix, unit)

    @classmethod
    def from_rectangle(cls, corners: np.ndarray, sides: tuple[float, float], unit: str) -> "Plane":
        """A plane that is seen at an angle, by a rectangle in it, whose lower left corner is 0, 0.

        Args:
            corners: (4, 2) pixels, around the rectangle from its upper left one.
            sides: its width and height.
            unit: of both.

        Raises:
            OmniError: three corners lie on a line, or it has no size.
        """
        (width, height), given = sides, corners.astype(np.float32)
        turns = [
            np.cross([*(b - a), 0], [*(c - b), 0])[2]
            for a, b, c in _iterate_corner_triples(corners)
        ]
        if min(sides) <= 0 or not (min(turns) > 1 or max(turns) < -1):
            raise OmniError(
                "the plane needs the four corners of a rectangle, around it from the upper left "
                "one, and its two sides, as 0,10,10:0,10,90:0,60,95:0,60,5=210x297mm"
            )
        there = np.array([[0, height], [width, height], [width, 0], [0, 0]], np.float32)
        return cls(cv2.getPerspectiveTransform(given, there), unit)

    def with_axis(self, origin: np.ndarray, ahead: np.ndarray) -> "Plane":
        """The same plane with its origin at one pixel (2,), from which x leads to another one.

        Raises:
            OmniError: both are the same.
        """
        start, end = self.locate(np.stack([origin, ahead]))
        if not (apart := float(length(end - start))) > 0:
            raise OmniError("the axis has no direction: give its origin and another point on it")
        cosine, sine = (end - start) / apart
        turn = np.array([[cosine, sine, 0], [-sine, cosine, 0], [0, 0, 1]])
        shift = np.array([[1, 0, -start[0]], [0, 1, -start[1]], [0, 0, 1]])
        return Plane(turn @ shift @ self.matrix, self.unit)

    def locate(self, xy: np.ndarray) -> np.ndarray:
        """Places (..., 2) of pixels (..., 2)."""
        return transform_points(self.matrix, xy)


def _iterate_corner_triples(xy: np.ndarray) -> zip:
    """Each corner of a polygon, and the two that come next."""
    return zip(xy, np.roll(xy, -1, 0), np.roll(xy, -2, 0), strict=True)
