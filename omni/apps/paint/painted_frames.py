"""Check painted frames, and convert them to premultiplied paint in their video's color space."""

from collections.abc import Collection, Mapping
from dataclasses import dataclass
from itertools import islice
from pathlib import Path
from typing import Self

import cv2
import numpy as np

from omni.apps.paint.difference import extract_edit
from omni.apps.shared.painted_images import check_image
from omni.errors import OmniError
from omni.geometry.queries import check_frames
from omni.io.images.levels import reduce_to_8bit, white_level
from omni.io.images.profiles import SRGB, parse_cicp
from omni.io.video.source import VideoSource
from omni.pipeline import is_preprocessed
from omni.storage.store import Store, assign_shots

__all__ = ["PaintLayer", "check_shots", "extract_paint_layers"]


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
    """Convert uint8, uint16 or float32 images by frame index to paint layers, in frame order.

    An image is either (H, W, 4) with straight alpha, or an edited (H, W, 3) copy of its frame, from
    which the changes are extracted.

    Raises:
        OmniError: A frame does not exist, an image is invalid, or nothing is painted.
    """
    if not images:
        raise OmniError("no paint image was given: give one for at least one frame")
    numbers = video.timeline.numbers
    layers = []
    for t, image in images.items():
        check_frames([t], video.num_frames)
        check_image(f"the image for frame {numbers[t]:g}", image, video.size)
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


def check_shots(painted: Collection[int], folder: Path, source: VideoSource) -> None:
    """Raise `OmniError` if a shot contains none of the `painted` frame indices."""
    if is_preprocessed(folder, source):
        shots = Store.open(folder).shots
    else:
        from omni.preprocess import assign_shot_ids, find_discontinuities, make_thumbnail

        thumbnails = np.stack([make_thumbnail(frame) for frame in source])
        cuts = find_discontinuities(thumbnails).cuts
        shots = assign_shots(cuts, assign_shot_ids(thumbnails, cuts), len(source))
    unpainted = np.flatnonzero(~np.isin(shots, shots[list(painted)]))
    if len(unpainted):
        number = source.timeline.numbers[unpainted[0]]
        raise OmniError(
            f"the shot starting at frame {number:g} has no painted image, and paint cannot "
            "cross a cut: add an image for that shot (an unedited frame leaves it "
            "unchanged)"
        )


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
    profile = parse_cicp(video.tone_map.primaries, video.tone_map.transfer)
    signal = SRGB.convert((colors / 255).clip(0, 1), profile)
    return signal * white_level(background.dtype), alpha
