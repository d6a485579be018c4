"""Blur warped paint along the motion of its surface."""

import cv2
import numpy as np

from omni.apps.paint.surface_warp import SurfaceWarp
from omni.apps.shared.regions import spread
from omni.geometry.coords import length, pixel_centers, remap_image

__all__ = ["MIN_BLUR_PX", "blur_paint"]

MIN_BLUR_PX = 1.0
"""Length below which blur is invisible."""

MAX_BLUR_FRACTION = 0.2
"""Limit on its length, per short side of the frame. Only a lost surface moves faster."""

MAX_SAMPLES = 48
"""Limit on the number of instants that are averaged."""


def blur_paint(
    layer: np.ndarray, warp: SurfaceWarp, shutter: float, size: tuple[int, int]
) -> tuple[np.ndarray, np.ndarray, tuple[slice, slice]]:
    """Average paint over the exposure, without smearing it over what stands in front.

    `layer` is the premultiplied RGBA that `warp` produced in its box, in a frame of `size` (H, W).
    `shutter` is the exposure time in frames.

    Returns:
        The layer, the coverage of the surface, and the larger box that they need.
    """
    travel = shutter * warp.velocity
    limit = MAX_BLUR_FRACTION * min(size)
    travel *= (limit / np.maximum(length(travel), limit))[..., None]
    if (longest := float(length(travel)[warp.coverage > 0].max(initial=0))) < MIN_BLUR_PX:
        return layer, warp.coverage, warp.box
    margin = int(np.ceil(longest / 2))
    padding = [
        (min(margin, span.start), min(margin, side - span.stop))
        for span, side in zip(warp.box, size, strict=True)
    ]
    rows, columns = (
        slice(span.start - before, span.stop + after)
        for span, (before, after) in zip(warp.box, padding, strict=True)
    )

    def pad(values: np.ndarray) -> np.ndarray:
        return cv2.copyMakeBorder(values, *padding[0], *padding[1], cv2.BORDER_CONSTANT)

    travel = spread(pad(travel), pad(warp.coverage))
    pixels = pixel_centers(travel.shape[:2])
    count = min(MAX_SAMPLES, 2 * margin + 1)
    instants = ((np.arange(count) + 0.5) / count - 0.5).tolist()

    def average(values: np.ndarray) -> np.ndarray:
        total = np.zeros_like(values)
        for instant in instants:
            total += remap_image(values, pixels + instant * travel)
        return total / count

    unhidden = 1 - pad(warp.occlusion)
    coverage, exposed = cv2.split(average(cv2.merge([pad(warp.coverage), unhidden])))
    weight = unhidden / np.maximum(exposed, 1e-3)
    blurred = average(pad(layer)) * weight[..., None]
    return blurred, np.minimum(coverage * weight, 1), (rows, columns)
