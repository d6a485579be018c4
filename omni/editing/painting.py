"""Propagate paint from key frames to the other frames of a video.

Paint is stored as premultiplied RGBA, warped to each frame, and composited over it.
"""

from collections.abc import Mapping
from dataclasses import dataclass
from itertools import islice
from typing import Self

import cv2
import numpy as np

from omni.editing.difference import extract_edit
from omni.editing.warper import Warper
from omni.errors import OmniError
from omni.io.images.levels import saturate_cast, white_level
from omni.io.video.source import VideoSource, check_size

__all__ = ["PaintLayer", "composite_over", "propagate_paint", "extract_paint_layers"]

ILLUMINATION_SIGMAS_PER_HEIGHT = 24
"""Frame height divided by the Gaussian sigma with which illumination is estimated."""

MIN_GAIN = 0.25
"""Lower bound of the brightness factor applied to paint."""

MAX_GAIN = 4.0
"""Upper bound of the brightness factor applied to paint."""


@dataclass(frozen=True)
class PaintLayer:
    """The paint on one key frame.

    Attributes:
        frame: Index of the key frame.
        layer: (H, W, 4) float32 premultiplied RGBA. Colors use the value range of the video, and
            alpha is in [0, 1].
        plate: (H, W, 3) unpainted key frame.
    """

    frame: int
    layer: np.ndarray
    plate: np.ndarray

    @classmethod
    def from_colors(
        cls, frame: int, colors: np.ndarray, alpha: np.ndarray, background: np.ndarray
    ) -> Self:
        """Create a layer from (H, W, 3) straight colors and (H, W) alpha in [0, 1]."""
        layer = np.dstack([colors * alpha[..., None], alpha]).astype(np.float32)
        return cls(frame, layer, background)


def extract_paint_layers(images: Mapping[int, np.ndarray], video: VideoSource) -> list[PaintLayer]:
    """Convert painted images to paint layers.

    Args:
        images: Images by frame index; uint8, uint16 or float32. Each is either (H, W, 4) with
            straight alpha, or an edited (H, W, 3) copy of the frame, from which the changes are
            extracted.
        video: Source video.

    Returns:
        One layer per image, in frame order.

    Raises:
        OmniError: A frame does not exist, an image has the wrong size, or nothing is painted.
    """
    numbers, layers = video.timeline.numbers, []
    for t, image in images.items():
        if not 0 <= t < len(video):
            raise OmniError(f"invalid frame index {t}: use 0 to {len(video) - 1}")
        check_size(f"the image for frame {numbers[t]:g}", image.shape[:2], video.size)
    last = max(images, default=-1)
    for t, background in enumerate(islice(video.native_frames(), last + 1)):
        if t in images:
            image = images[t]
            colors = video.to_native(image[..., :3], background)
            if image.shape[2] == 4:
                alpha = image[..., 3].astype(np.float32) / white_level(image.dtype)
            else:
                colors, alpha = extract_edit(background, colors)
            layers.append(PaintLayer.from_colors(t, colors, alpha, background))
    if not any(paint_layer.layer[..., 3].any() for paint_layer in layers):
        frames = ", ".join(f"{numbers[t]:g}" for t in sorted(images))
        raise OmniError(
            f"nothing is painted on frame {frames}: the image is transparent or equal to the "
            "video frame; check --image and --frame"
        )
    return layers


def propagate_paint(
    t: int,
    background: np.ndarray,
    warper: Warper,
    paint_layers: list[PaintLayer],
    keep_light: bool = False,
) -> np.ndarray:
    """Warp paint layers to a frame and blend them by visibility and temporal distance.

    A key frame gets only its own layer.

    Args:
        t: Index of the target frame.
        background: (H, W, 3) unpainted target frame.
        warper: Source of correspondences between frames.
        paint_layers: Layers of one or more key frames.
        keep_light: Apply the brightness changes of the underlying surface to the paint.

    Returns:
        (H, W, 4) float32 premultiplied RGBA.
    """
    for paint_layer in paint_layers:
        if paint_layer.frame == t:
            return paint_layer.layer
    total = np.zeros((*background.shape[:2], 4), np.float32)
    weight, max_coverage = (np.zeros(background.shape[:2], np.float32) for _ in range(2))
    for paint_layer in paint_layers:
        layer, coverage = _warp_layer(t, background, warper, paint_layer, keep_light)
        layer_weight = coverage**2 / (1 + abs(t - paint_layer.frame)) + 1e-9
        total += layer * layer_weight[..., None]
        weight += layer_weight
        max_coverage = np.maximum(max_coverage, coverage)
    return total / weight[..., None] * max_coverage[..., None]


def _warp_layer(
    t: int, background: np.ndarray, warper: Warper, paint_layer: PaintLayer, keep_light: bool
) -> tuple[np.ndarray, np.ndarray]:
    """Warp a layer to frame `t`; return its unoccluded RGBA (H, W, 4) and visibility (H, W)."""
    region = warper.find_target_region(t, paint_layer.frame, paint_layer.layer[..., 3] > 0)
    if not region.any():
        return np.zeros_like(paint_layer.layer), np.zeros(background.shape[:2], np.float32)
    warp = warper.warp(t, paint_layer.frame, region)
    layer, coverage = warp.sample(paint_layer.layer) * region[..., None], warp.coverage * region
    if keep_light:
        source_illumination = _estimate_illumination(warp.sample(paint_layer.plate), coverage)
        gain = _estimate_illumination(background, coverage) / np.maximum(source_illumination, 1e-6)
        layer[..., :3] *= np.clip(gain, MIN_GAIN, MAX_GAIN)[..., None]
    return layer, coverage


def _estimate_illumination(image: np.ndarray, coverage: np.ndarray) -> np.ndarray:
    """Return the (H, W) blurred brightness of an image, weighted by `coverage`."""
    sigma = image.shape[0] / ILLUMINATION_SIGMAS_PER_HEIGHT
    values = image.astype(np.float32).mean(-1) * coverage
    return cv2.GaussianBlur(values, (0, 0), sigma) + 1e-3 * values.max()


def composite_over(layer: np.ndarray, background: np.ndarray) -> np.ndarray:
    """Composite a premultiplied (H, W, 4) layer over an (H, W, 3) frame, keeping its dtype."""
    alpha = layer[..., 3:]
    mixed = layer[..., :3] + background.astype(np.float32) * (1 - alpha)
    return np.where(alpha > 1e-3, saturate_cast(mixed, background.dtype), background)
