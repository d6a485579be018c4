"""Read painted key frames in the color space of their video."""

from pathlib import Path

import numpy as np

from omni.io.images.profiles import SRGB, parse_cicp
from omni.io.images.reading import read_layer, read_profile
from omni.io.video.source import VideoSource

__all__ = ["read_key_frame"]


def read_key_frame(path: Path, source: VideoSource) -> np.ndarray:
    """Read a paint layer or an edited frame, ready for `VideoSource.to_native`.

    An image without color metadata is assumed to be in the video's color space already.

    Returns:
        (H, W, 3) RGB, or (H, W, 4) with straight alpha; uint8, uint16 or float32.

    Raises:
        OmniError: The file cannot be decoded.
    """
    image, profile = read_layer(path), read_profile(path)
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
