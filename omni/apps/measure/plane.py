"""Calibration from image pixels to physical coordinates in a plane."""

from dataclasses import dataclass

import cv2
import numpy as np

from omni.errors import OmniError
from omni.geometry.coords import length, transform_points

__all__ = ["Plane"]


@dataclass(frozen=True)
class Plane:
    """A planar coordinate system. By default, x points right and y points up.

    Attributes:
        matrix: (3, 3) homography from image pixels (y down) to plane coordinates.
        unit: Name of the unit of length.
    """

    matrix: np.ndarray
    unit: str = "px"

    @classmethod
    def from_image_size(cls, size: tuple[int, int]) -> Plane:
        """Create the plane of an (H, W) image, in pixels from its bottom-left corner.

        >>> Plane.from_image_size((100, 200)).locate(np.array([30.0, 80.0])).tolist()
        [30.0, 20.0]
        """
        return cls(np.array([[1.0, 0, 0], [0, -1, size[0]], [0, 0, 1]]))

    def with_scale(self, ends: np.ndarray, distance: float, unit: str) -> Plane:
        """Return a copy scaled so that the (2, 2) image points `ends` are `distance` apart.

        Raises:
            OmniError: The points coincide, or the distance is not positive.
        """
        separation = float(length(np.diff(self.locate(ends), axis=0)[0]))
        if not (separation > 0 and distance > 0):
            raise OmniError(
                f"--scale needs two different points and a positive length, but got {distance:g} "
                f"{unit} for points {separation:g} {self.unit} apart; example: "
                "0,100,50:0,100,450=42mm"
            )
        factor = distance / separation
        return Plane(np.diag([factor, factor, 1]) @ self.matrix, unit)

    @classmethod
    def from_rectangle(cls, corners: np.ndarray, sides: tuple[float, float], unit: str) -> Plane:
        """Calibrate a plane seen in perspective from a rectangle of known size.

        Args:
            corners: (4, 2) corners in pixels, clockwise from the top left. The bottom-left corner
                becomes the origin.
            sides: Width and height of the rectangle.
            unit: Unit of `sides`.

        Raises:
            OmniError: The corners do not form a convex quadrilateral, or a side is not positive.
        """
        width, height = sides
        image_corners = corners.astype(np.float32)
        edges = np.roll(corners, -1, 0) - corners
        cross_products = np.linalg.det(np.stack([edges, np.roll(edges, -1, 0)], 1))
        if min(sides) <= 0 or not (min(cross_products) > 1 or max(cross_products) < -1):
            raise OmniError(
                "invalid --plane: give the four corners of a rectangle, clockwise from the top "
                "left, and its positive width and height, such as "
                "0,10,10:0,10,90:0,60,95:0,60,5=210x297mm"
            )
        plane_corners = np.array([[0, height], [width, height], [width, 0], [0, 0]], np.float32)
        return cls(cv2.getPerspectiveTransform(image_corners, plane_corners), unit)

    def with_axis(self, origin: np.ndarray, axis_point: np.ndarray) -> Plane:
        """Return a copy whose x axis runs from `origin` to `axis_point`, both (2,) in pixels.

        Raises:
            OmniError: The points coincide.
        """
        start, end = self.locate(np.stack([origin, axis_point]))
        if not (separation := float(length(end - start))) > 0:
            raise OmniError(
                "the two points of --axis are identical: give the origin and a different point "
                "on the x axis"
            )
        cosine, sine = (end - start) / separation
        rotation = np.array([[cosine, sine, 0], [-sine, cosine, 0], [0, 0, 1]])
        shift = np.array([[1, 0, -start[0]], [0, 1, -start[1]], [0, 0, 1]])
        return Plane(rotation @ shift @ self.matrix, self.unit)

    def locate(self, xy: np.ndarray) -> np.ndarray:
        """Convert (..., 2) image positions to plane coordinates."""
        return transform_points(self.matrix, xy)
