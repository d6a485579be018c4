"""Calibration from image pixels to physical coordinates in a plane."""

import re
from dataclasses import dataclass
from typing import TYPE_CHECKING

import cv2
import numpy as np

from omni.errors import OmniError
from omni.geometry.coords import inside, length, transform_points
from omni.geometry.queries import parse_points

if TYPE_CHECKING:
    from omni.apps.shared.camera.alignment import Alignment

__all__ = ["Plane", "calibrate"]

_NUMBER = r"(?:\d+\.?\d*|\.\d+)(?:[eE][-+]?\d\d?)?"
"""Pattern of an unsigned decimal number."""

_CALIBRATION_PATTERN = re.compile(rf"([^=]+)(?:=({_NUMBER}(?:x{_NUMBER})*)\s*([^\d\s.,=]+))?")
"""Pattern of coordinates, optionally followed by `=`, lengths joined by `x`, and their unit."""

_FORMATS = {
    "--scale": (2, 1, "0,100,50:0,100,450=42mm"),
    "--plane": (4, 2, "0,10,10:0,10,90:0,60,95:0,60,5=210x297mm"),
    "--axis": (2, 0, "0,100,50:0,100,450"),
}
"""Number of points, number of lengths and an example, by option."""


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


def calibrate(
    size: tuple[int, int], alignment: Alignment, scale: str, rectangle: str, axis: str
) -> Plane:
    """Build the plane that `--scale`, `--plane` and `--axis` give to frames of `size` (H, W).

    The texts are as in `_FORMATS`, or empty. Their points are aligned like the measured ones.

    Raises:
        OmniError: A text is malformed, its points are degenerate or outside the video, or both
            `scale` and `rectangle` are given.
    """
    if scale and rectangle:
        raise OmniError("--scale and --plane both define the unit of length: use only one")
    plane = Plane.from_image_size(size)
    if scale:
        ends, (distance,), unit = _parse("--scale", scale, size, alignment)
        plane = plane.with_scale(ends, distance, unit)
    if rectangle:
        corners, (width, height), unit = _parse("--plane", rectangle, size, alignment)
        plane = Plane.from_rectangle(corners, (width, height), unit)
    if axis:
        plane = plane.with_axis(*_parse("--axis", axis, size, alignment)[0])
    return plane


def _parse(
    option: str, text: str, size: tuple[int, int], alignment: Alignment
) -> tuple[np.ndarray, list[float], str]:
    """Return the aligned positions (N, 2), the lengths and the unit that an option gives."""
    num_points, num_lengths, example = _FORMATS[option]
    match = _CALIBRATION_PATTERN.fullmatch(text)
    lengths = [float(value) for value in match[2].split("x")] if match and match[2] else []
    if not match or match[1].count(":") + 1 != num_points or len(lengths) != num_lengths:
        raise OmniError(f"invalid {option} {text!r:.80}: use the format {example}")
    points = parse_points(match[1].split(":"))
    last = len(alignment.matrices) - 1
    for t, y, x in points:
        if not 0 <= t <= last:
            raise OmniError(f"invalid frame {t:g} in {option}: use 0 to {last}")
        if not inside(np.array([x, y]), size):
            raise OmniError(
                f"the point {t:g},{y:g},{x:g} of {option} lies outside the frame: give T,Y,X "
                f"with Y from 0 to {size[0]} and X from 0 to {size[1]}"
            )
    xy = alignment.apply(points[:, :0:-1].astype(np.float64), points[:, 0])
    return xy, lengths, match[3] or ""
