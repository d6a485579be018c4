"""Convert painted frames to premultiplied paint layers in the color space of their video."""

from collections.abc import Mapping
from dataclasses import dataclass
from itertools import islice
from pathlib import Path
from typing import Self

import cv2
import numpy as np

from omni.apps.paint.difference import extract_edit
from omni.errors import OmniError
from omni.geometry.queries import check_frames
from omni.io.images.levels import reduce_to_8bit, white_level
from omni.io.images.profiles import SRGB, parse_cicp
from omni.io.images.reading import read_layer, read_profile
from omni.io.video.source import VideoSource, check_size

__all__ = ["PaintLayer", "extract_paint_layers", "read_painted_frame"]


@dataclass(frozen=True)
class PaintLayer:
    """The paint on one frame.

    Attributes:
        frame: Index of the painted frame.
        layer: (H, W, 4) float32 premultiplied RGBA. Colors use the value range of the video, and
            alpha is in [0, 1].
        plate: (H, W, 3) frame without its paint.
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
        OmniError: A frame does not exist, an image is invalid, or nothing is painted.
    """
    if not images:
        raise OmniError("no paint image was given: give one for at least one frame")
    numbers = video.timeline.numbers
    layers = []
    for t, image in images.items():
        check_frames([t], video.num_frames)
        _check_image(f"the image for frame {numbers[t]:g}", image, video.size)
    for t, background in enumerate(islice(video.native_frames(), max(images) + 1)):
        if t in images:
            image = images[t]
            colors = video.to_native(image[..., :3], background)
            if image.shape[2] == 4:
                alpha = image[..., 3].astype(np.float32) / white_level(image.dtype)
            elif (edit := _extract_tone_mapped_edit(image, background, video)) is not None:
                colors, alpha = edit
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


def _extract_tone_mapped_edit(
    image: np.ndarray, background: np.ndarray, video: VideoSource
) -> tuple[np.ndarray, np.ndarray] | None:
    """Do `extract_edit` if the image is a copy of an HDR frame as omni shows it.

    Returns:
        None if the image is more like the frame's own signal, as frame grabbers save it.
    """
    if video.tone_map is None or image.dtype.kind != "u":
        return None
    copy = reduce_to_8bit(image)
    shown = reduce_to_8bit(video.tone_map(background))
    if cv2.absdiff(copy, shown).mean() >= cv2.absdiff(copy, reduce_to_8bit(background)).mean():
        return None
    colors, alpha = extract_edit(shown, copy)
    signal = SRGB.convert(
        (colors / 255).clip(0, 1), parse_cicp(video.tone_map.primaries, video.tone_map.transfer)
    )
    return signal * white_level(background.dtype), alpha


def _check_image(name: str, image: np.ndarray, size: tuple[int, int]) -> None:
    """Raise `OmniError` unless an image is RGB or RGBA of `size` (H, W), with a supported dtype."""
    if image.shape[2:] not in ((3,), (4,)):
        raise OmniError(f"{name} must have shape (H, W, 3) or (H, W, 4), not {image.shape}")
    check_size(name, image.shape[:2], size)
    if image.dtype.kind != "f" and image.dtype not in (np.uint8, np.uint16):
        raise OmniError(f"{name} is {image.dtype}: use uint8, uint16 or float32")


def read_painted_frame(path: Path, source: VideoSource) -> np.ndarray:
    """Read a paint layer or an edited frame, ready for `VideoSource.to_native`.

    An image without color metadata is assumed to be in the video's color space already.

    Returns:
        (H, W, 3) RGB, or (H, W, 4) with straight alpha; uint8, uint16 or float32.

    Raises:
        OmniError: The file cannot be decoded.
    """
    image = read_layer(path)
    profile = read_profile(path)
    if profile is None:
        return image
    same_type = image.dtype == next(source.native_frames()).dtype
    is_linear = source.levels is not None and source.levels.linear
    if same_type and (is_linear or image.dtype == np.float32):
        return image  # compositors keep the plate's working space, whatever the header says
    target = SRGB  # also for linear video, since `to_native` decodes sRGB
    if not is_linear and (info := source.media.info):
        target = parse_cicp(info.properties.primaries, info.properties.transfer)
    elif not is_linear and (first := source.files[0]):
        target = read_profile(first) or SRGB
    image[..., :3] = profile.convert(image[..., :3], target)
    return image
