"""What is painted on some frames of a video, on all of them.

A layer has premultiplied colours and alpha. It is carried to a frame by warping it, and laid over
the plate there. Letters: H x W the size of a frame.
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
"""Part of the picture's height over which light is compared (Gaussian)."""

MIN_GAIN, MAX_GAIN = 0.25, 4.0
"""Bounds of a change of light."""


@dataclass(frozen=True)
class PaintLayer:
    """One frame that somebody painted on.

    Attributes:
        frame: counted from 0.
        layer: (H, W, 4) float32, premultiplied colours in the values of the plate, and alpha.
        plate: (H, W, 3) the frame without it.
    """

    frame: int
    layer: np.ndarray
    plate: np.ndarray

    @classmethod
    def from_colors(
        cls, frame: int, colors: np.ndarray, alpha: np.ndarray, plate: np.ndarray
    ) -> Self:
        """One with colours (H, W, 3) that are not premultiplied, and alpha (H, W) up to 1."""
        layer = np.dstack([colors * alpha[..., None], alpha]).astype(np.float32)
        return cls(frame, layer, plate)


def extract_paint_layers(
    pictures: Mapping[int, np.ndarray], video: VideoSource
) -> list[PaintLayer]:
    """What somebody painted on frames of a video.

    Args:
        pictures: by frame, counted from 0: (H, W, 4) with alpha, not premultiplied, or changed
            copies (H, W, 3) of the frames, whose difference counts; uint8, uint16 or float32.
        video: to which the frames belong.

    Raises:
        OmniError: no such frame, another size than the video, or no picture changes anything.
    """
    numbers, found = video.timeline.numbers, []
    for t, picture in pictures.items():
        if not 0 <= t < len(video):
            raise OmniError(f"there is no frame {t}: the video has {len(video)}, counted from 0")
        check_size(f"the picture of frame {numbers[t]:g}", picture.shape[:2], video.size)
    last = max(pictures, default=-1)
    for t, plate in enumerate(islice(video.native_frames(), last + 1)):
        if t in pictures:
            picture = pictures[t]
            colors = video.to_native(picture[..., :3], plate)
            if picture.shape[2] == 4:
                alpha = picture[..., 3].astype(np.float32) / white_level(picture.dtype)
            else:
                colors, alpha = extract_edit(plate, colors)
            found.append(PaintLayer.from_colors(t, colors, alpha, plate))
    if not any(painting.layer[..., 3].any() for painting in found):
        frames = ", ".join(f"{numbers[t]:g}" for t in sorted(pictures))
        raise OmniError(f"nothing is painted on frame {frames}: is that the frame of the picture?")
    return found


def propagate_paint(
    t: int, plate: np.ndarray, warper: Warper, paintings: list[PaintLayer], keep_light: bool = False
) -> np.ndarray:
    """The layer (H, W, 4) float32, premultiplied, that belongs on frame t.

    A frame that was painted on shows just that. Elsewhere, of several paintings the nearer and the
    more surely seen count more.

    Args:
        t: the frame, counted from 0.
        plate: (H, W, 3) that frame.
        warper: of the run of the video.
        paintings: at least one.
        keep_light: whether paint becomes lighter and darker as the surface under it does.
    """
    for painting in paintings:
        if painting.frame == t:
            return painting.layer
    total = np.zeros((*plate.shape[:2], 4), np.float32)
    weight, shown = (np.zeros(plate.shape[:2], np.float32) for _ in range(2))
    for painting in paintings:
        layer, coverage = _warp_layer(t, plate, warper, painting, keep_light)
        nearness = coverage**2 / (1 + abs(t - painting.frame)) + 1e-9
        total += layer * nearness[..., None]
        weight += nearness
        shown = np.maximum(shown, coverage)
    return total / weight[..., None] * shown[..., None]


def _warp_layer(
    t: int, plate: np.ndarray, warper: Warper, painting: PaintLayer, keep_light: bool
) -> tuple[np.ndarray, np.ndarray]:
    """The layer of a painting in frame t, whether it is seen there or not, and its coverage."""
    where = warper.find_target_region(t, painting.frame, painting.layer[..., 3] > 0)
    if not where.any():
        return np.zeros_like(painting.layer), np.zeros(plate.shape[:2], np.float32)
    warp = warper.warp(t, painting.frame, where)
    layer, coverage = warp.sample(painting.layer) * where[..., None], warp.coverage * where
    if keep_light:
        before = _estimate_illumination(warp.sample(painting.plate), coverage)
        gain = _estimate_illumination(plate, coverage) / np.maximum(before, 1e-6)
        layer[..., :3] *= np.clip(gain, MIN_GAIN, MAX_GAIN)[..., None]
    return layer, coverage


def _estimate_illumination(picture: np.ndarray, coverage: np.ndarray) -> np.ndarray:
    """Mean brightness (H, W) around each pixel of what is covered."""
    sigma = picture.shape[0] / ILLUMINATION_SIGMAS_PER_HEIGHT
    values = picture.astype(np.float32).mean(-1) * coverage
    return cv2.GaussianBlur(values, (0, 0), sigma) + 1e-3 * values.max()


def composite_over(layer: np.ndarray, plate: np.ndarray) -> np.ndarray:
    """A premultiplied layer (H, W, 4) over a plate (H, W, 3), which stays itself beside it."""
    alpha = layer[..., 3:]
    mixed = layer[..., :3] + plate.astype(np.float32) * (1 - alpha)
    return np.where(alpha > 1e-3, saturate_cast(mixed, plate.dtype), plate)
