"""Read clean plates, and check that each shows the frame that it is taken for."""

import logging
from collections.abc import Mapping
from pathlib import Path

import numpy as np

from omni.apps.shared.painted_images import check_image, read_painted_images
from omni.errors import OmniError
from omni.geometry.queries import check_frames
from omni.io.images.levels import white_level
from omni.io.video.source import VideoSource

__all__ = ["prepare_plates", "read_plates"]

log = logging.getLogger(__name__)

MISMATCH_FACTOR = 2.0
"""Factor by which a plate must match another frame better than its own to belong to that."""


def read_plates(path: Path, source: VideoSource) -> dict[int, np.ndarray]:
    """Read `--clean-plate` for `Inpainter`. An image without a number goes to the frame it shows.

    Raises:
        OmniError: An image is unreadable, has another size, or shows another frame than it names.
    """
    images = read_painted_images(path, None, source, "--clean-plate")
    plates = prepare_plates({t: image for t, (_, image) in images.items()}, source)
    step = max(1, min(source.size) // 64)
    frames = source.native_frames()
    samples = np.array([frame[::step, ::step].astype(np.float32) for frame in frames])
    for t, (file, _) in images.items():
        sample = plates[t][::step, ::step]
        if (opaque := sample[..., 3] > 0.99).mean() < 0.5:  # a layer has only the paint
            continue
        errors = np.nan_to_num(np.abs(samples[:, opaque] - sample[opaque, :3])).mean(-1)
        errors = np.median(errors, 1)
        if errors[t] > MISMATCH_FACTOR * errors[best := int(errors.argmin())]:
            if any(map(str.isdigit, file.stem)) or len(images) > 1:
                named, shown = source.timeline.numbers[[t, best]]
                raise OmniError(
                    f"{file} is named after frame {named:g}, but looks like frame {shown:g}: "
                    "put the right number in its name"
                )
            log.info("%s shows frame %g", file.name, source.timeline.numbers[best])
            return {best: plates[t]}
    return plates


def prepare_plates(images: Mapping[int, np.ndarray], source: VideoSource) -> dict[int, np.ndarray]:
    """Convert RGB or RGBA images by frame index to the plates (H, W, 4) of `Inpainter`."""
    check_frames(list(images), len(source))
    like = next(source.native_frames())
    plates = {}
    for t, image in images.items():
        name = f"the clean plate of frame {source.timeline.numbers[t]:g}"
        check_image(name, image, source.size)
        if image.shape[2] == 4 and not image[..., 3].any():
            raise OmniError(f"{name} is transparent all over: paint on it, or leave it out")
        alpha = image[..., 3:] / white_level(image.dtype) if image.shape[2] == 4 else 1
        colors = source.to_native(image[..., :3], like)
        plates[t] = np.dstack([colors, alpha * np.ones((*source.size, 1))]).astype(np.float32)
    return plates
