"""Turn the options `--scale`, `--plane` and `--axis` into the plane of a measurement."""

import re

import numpy as np

from omni.apps.measure.plane import Plane
from omni.apps.shared.camera.alignment import Alignment
from omni.errors import OmniError
from omni.geometry.coords import inside
from omni.geometry.queries import parse_points

__all__ = ["calibrate"]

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


def calibrate(
    size: tuple[int, int], alignment: Alignment, scale: str, rectangle: str, axis: str
) -> Plane:
    """Build the plane in which aligned positions are measured, in frames of `size` (H, W).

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
