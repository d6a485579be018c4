"""Read the images that an artist has painted for frames of a video."""

from pathlib import Path

import numpy as np

from omni.errors import OmniError
from omni.io.frame_matching import match_files_to_frames
from omni.io.images.profiles import SRGB, parse_cicp
from omni.io.images.reading import list_images, read_layer, read_profile
from omni.io.video.source import VideoSource, check_size

__all__ = ["check_image", "read_painted_frame", "read_painted_images"]


def read_painted_images(
    path: Path, frame: int | None, source: VideoSource, option: str
) -> dict[int, tuple[Path, np.ndarray]]:
    """Read the file or folder of an `option`. Unless `frame` is given, names give the frames."""
    files = list_images(path) if path.is_dir() else [path]
    if not all(file.is_file() for file in files):
        raise OmniError(f"{option} {path} does not exist: pass an image file or a folder of images")
    if frame is not None and len(files) > 1:
        raise OmniError(
            f"--frame applies to a single image, but {path} contains {len(files)}: omit "
            "--frame and put the frame numbers in the file names"
        )
    frames = (
        match_files_to_frames(files, source) if frame is None else [source.timeline.index(frame)]
    )
    images = [(file, read_painted_frame(file, source)) for file in files]
    return dict(zip(frames, images, strict=True))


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


def check_image(name: str, image: np.ndarray, size: tuple[int, int]) -> None:
    """Raise `OmniError` unless an image is RGB or RGBA of `size` (H, W), with a supported dtype."""
    if image.shape[2:] not in ((3,), (4,)):
        raise OmniError(f"{name} must have shape (H, W, 3) or (H, W, 4), not {image.shape}")
    check_size(name, image.shape[:2], size)
    if image.dtype.kind != "f" and image.dtype not in (np.uint8, np.uint16):
        raise OmniError(f"{name} is {image.dtype}: use uint8, uint16 or float32")
