"""Read images and masks of any bit depth, palette, orientation or data window.

Pillow reads the common 8-bit formats, and OpenImageIO reads the others (EXR, DPX, TIFF, 16-bit
PNG). Both are used directly for their access to color metadata and palettes. Sizes are (height,
width) as displayed.
"""

import logging
import math
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import TYPE_CHECKING, Any

import numpy as np
from PIL import Image, ImageOps

from omni.errors import OmniError, wrap_errors
from omni.geometry.raster import Raster
from omni.io.images.display import DisplayTransform, drop_alpha
from omni.io.images.levels import reduce_to_8bit, saturate_cast, white_level
from omni.io.images.numbering import infer_pattern, natural_key
from omni.io.images.profiles import Profile, convert_cmyk, parse_metadata
from omni.runtime.memory import require_memory

if TYPE_CHECKING:
    # Imported lazily, because most commands do not need it.
    import OpenImageIO as oiio

__all__ = [
    "IMAGE_SUFFIXES",
    "count_frames",
    "extract_mask",
    "is_premultiplied",
    "list_images",
    "read_image",
    "read_image_fps",
    "read_image_raster",
    "read_image_size",
    "read_layer",
    "read_mask",
    "read_profile",
    "read_stored",
    "require_single_sequence",
]

_PILLOW_SUFFIXES = {".jpg", ".jpeg", ".png", ".webp", ".bmp", ".avif"}
"""Extensions of the formats that Pillow reads, except for 16-bit PNG."""
IMAGE_SUFFIXES = _PILLOW_SUFFIXES | {
    ".tif",
    ".tiff",
    ".exr",
    ".dpx",
    ".cin",
    ".hdr",
    ".tga",
    ".jp2",
    ".ppm",
    ".pgm",
}
"""Extensions, in lower case, of files that count as images."""

_MAX_PLAUSIBLE_FPS = 1e6
"""Unset fields of a DPX header can contain arbitrary values."""
_ORIENTATION_TAG = 0x0112
"""EXIF tag of an image's rotation and mirroring."""
_ALLOWED_PILLOW_FORMATS = ("JPEG", "PNG", "WEBP", "BMP", "AVIF")
"""Pillow detects formats by content and runs external programs for some, so it is restricted."""
_PNG_BIT_DEPTH_OFFSET_BYTES = 24
"""Position of the bit depth in a PNG file."""
_MAX_TINT_FRACTION = 0.1
"""Difference between the channels of a gray mask that compression may cause, relative to white."""
_MAX_PALETTE_LABELS = 32
"""A palette image with transparency and more colors than this is a cut-out, not a label image."""

_log = logging.getLogger(__name__)


def list_images(path: Path) -> list[Path]:
    """List the image files of a folder in natural order (2 before 10), skipping hidden files.

    Raises:
        OmniError: The folder is unreadable, has no images, or contains several sequences.
    """
    try:
        # Only regular files: opening a pipe would wait forever.
        files = [
            file
            for file in path.iterdir()
            if file.suffix.lower() in IMAGE_SUFFIXES and file.name[0] != "." and file.is_file()
        ]
    except OSError as error:
        raise OmniError(
            f"folder {path} cannot be read ({error.strerror}): check the path and its permissions"
        ) from None
    if not files:
        subfolders = [
            file.parent for file in path.glob("*/*") if file.suffix.lower() in IMAGE_SUFFIXES
        ]
        example = f", such as {min(subfolders)}" if subfolders else " (jpg, png, exr, ...)"
        raise OmniError(f"folder {path} holds no images: give a folder of frames{example}")
    return require_single_sequence(sorted(files, key=natural_key), path)


def require_single_sequence(files: list[Path], path: Path) -> list[Path]:
    """Check that files form a single sequence, and return them.

    The names must either differ only in their numbers or all be unrelated.

    Args:
        files: Image files in natural order.
        path: Folder or pattern that they came from, for the error message.

    Raises:
        OmniError: The files mix several sequences, such as frames and masks.
    """
    patterns: dict[object, Path] = {}
    for file in files:
        texts = natural_key(file)[0][::2]  # between the numbers
        patterns.setdefault(tuple(texts), file)
    by_stem: dict[str, Path] = {}
    for file in files:
        first_with_stem = by_stem.setdefault(f"{natural_key(file)[0]}", file)
        if first_with_stem.suffix != file.suffix:
            patterns = {first_with_stem.suffix: first_with_stem, file.suffix: file}
            break
    if 1 < len(patterns) < len(files) or len(patterns) == 2 == len(files) and len(by_stem) == 1:
        names = sorted({infer_pattern(file) for file in patterns.values()})
        raise OmniError(
            f"{path} holds several sequences ({', '.join(names[:4])}): give one of them, such as "
            f"{path / names[0] if path.is_dir() else names[0]}"
        )
    return files


def _is_16bit_png(path: Path) -> bool:
    with open(path, "rb") as file:
        header = file.read(_PNG_BIT_DEPTH_OFFSET_BYTES + 1)
    return header.startswith(b"\x89PNG") and header[_PNG_BIT_DEPTH_OFFSET_BYTES:] == bytes([16])


def _is_pillow_format(path: Path) -> bool:
    return path.suffix.lower() in _PILLOW_SUFFIXES and not _is_16bit_png(path)


@contextmanager
def _open_image(path: Path) -> Iterator[Image.Image | oiio.ImageInput]:
    """Open an untrusted image with Pillow or OpenImageIO.

    Raises:
        OmniError: The image cannot be decoded or does not fit in memory.
    """
    remedy = "use a smaller image"
    with wrap_errors(f"image {path} cannot be read", "replace or remove it"):
        if _is_pillow_format(path):
            with Image.open(path, formats=_ALLOWED_PILLOW_FORMATS) as image:
                require_memory(12 * image.width * image.height, f"image {path}", remedy)
                yield image
            return
        import OpenImageIO as oiio

        settings = oiio.ImageSpec()
        settings["oiio:UnassociatedAlpha"] = 1  # do not premultiply the colors
        source = oiio.ImageInput.open(str(path), settings)
        if source is None:
            raise ValueError(oiio.geterror())
        spec = source.spec()
        pixels = max(spec.width * spec.height, spec.full_width * spec.full_height)
        require_memory(8 * (spec.nchannels + 3) * pixels, f"image {path}", remedy)
        try:
            yield source
        finally:
            source.close()


def read_image_size(path: Path) -> tuple[int, int]:
    """Read the displayed size (H, W) from the header of an image.

    Raises:
        OmniError: The file is not an image.
    """
    display, stored = _read_geometry(path)
    return display.size(stored)


def read_image_raster(path: Path) -> Raster | None:
    """Read the stored pixels from the header of an image; None unless it is anamorphic.

    Raises:
        OmniError: The file is not an image.
    """
    display, stored = _read_geometry(path)
    return display.to_raster(stored)


def _read_geometry(path: Path) -> tuple[DisplayTransform, tuple[int, int]]:
    """Read how an image is displayed, and its stored size (h, w)."""
    with _open_image(path) as image:
        if isinstance(image, Image.Image):
            orientation = image.getexif().get(_ORIENTATION_TAG, 1)
            return DisplayTransform.from_orientation(orientation), (image.height, image.width)
        spec = image.spec()
        return _read_display_transform(spec), (spec.full_height, spec.full_width)


def count_frames(path: Path) -> int:
    """Count the frames of an animated PNG, WebP or AVIF; a still has one.

    Raises:
        OmniError: The file is not an image.
    """
    with _open_image(path) as image:
        return getattr(image, "n_frames", 1)


def read_image_fps(path: Path) -> float:
    """Read the frame rate from the header of an EXR or DPX file; NaN if there is none.

    Raises:
        OmniError: The file is not an image.
    """
    with _open_image(path) as image:
        if isinstance(image, Image.Image):
            return math.nan
        spec = image.spec()
        numerator, denominator = spec.getattribute("FramesPerSecond") or (0, 1)  # EXR: a fraction
        film_fps = spec.get_float_attribute("dpx:FrameRate")
        video_fps = spec.get_float_attribute("dpx:TemporalFrameRate")
        rates = [
            rate
            for rate in (numerator / (denominator or 1), film_fps, video_fps)
            if 0 < rate < _MAX_PLAUSIBLE_FPS
        ]
        return rates[0] if rates else math.nan


def read_profile(path: Path) -> Profile | None:
    """Read the color space of an image; None if it has none or, with a warning, an unusable one.

    Raises:
        OmniError: The file is not an image.
    """
    metadata: dict[Any, Any] = {}
    with _open_image(path) as image:
        if isinstance(image, Image.Image):
            metadata |= image.info
        elif image.format_name() == "png":
            with Image.open(path, formats=["PNG"]) as header:
                metadata |= header.info
        elif image.format_name() in ("openexr", "hdr"):
            metadata["gamma"] = 1.0
            if xy := image.spec().getattribute("chromaticities"):
                metadata["chromaticity"] = (*xy[6:], *xy[:6])
        elif (icc := image.spec().getattribute("ICCProfile")) is not None:
            metadata["icc_profile"] = bytes(icc)
        metadata["cicp"] = _read_cicp(path)
    try:
        return parse_metadata(metadata)
    except ValueError:
        _log.warning("ignoring the unsupported color profile of %s: convert it to sRGB", path)
        return None


def _read_cicp(path: Path) -> bytes | None:
    """Read the cICP chunk of a PNG file, which Pillow skips."""
    with open(path, "rb") as file:
        if file.read(8).startswith(b"\x89PNG"):
            while len(header := file.read(8)) == 8 and header[4:] != b"IDAT":
                if header == b"\0\0\0\4cICP":
                    return file.read(4)
                file.seek(int.from_bytes(header[:4]) + 4, 1)
    return None


def read_layer(path: Path) -> np.ndarray:
    """Decode an image to `(H, W, 3)` RGB, or to `(H, W, 4)` with straight alpha if it has any.

    Returns:
        uint8, uint16 or float32 values in the file's color space, oriented as displayed.

    Raises:
        OmniError: The file cannot be decoded.
    """
    values = read_stored(path)
    if values.shape[2] == 3:
        return values
    premultiplied = is_premultiplied(path)
    colors = values[..., :3]
    alpha = values[..., 3:] / np.float32(white_level(values.dtype))
    # Compositors write an alpha of zero for images that have none.
    if alpha.min() >= 1 or (premultiplied and colors.any() and not alpha.any()):
        return colors
    if premultiplied:
        colors[:] = saturate_cast(colors / np.maximum(alpha, 1e-6), values.dtype)
    return values


def read_image(path: Path) -> np.ndarray:
    """Decode an image to RGB as displayed, with fully transparent pixels set to black.

    Returns:
        (H, W, 3) uint8, uint16 or float32 values in the file's color space.

    Raises:
        OmniError: The file cannot be decoded.
    """
    return drop_alpha(read_stored(path))


def is_premultiplied(path: Path) -> bool:
    """Return whether the stored colors of an image are multiplied by its alpha.

    Raises:
        OmniError: The file is not an image.
    """
    with _open_image(path) as image:
        if isinstance(image, Image.Image):
            return False
        kind = image.format_name()
        spec = image.spec()
        is_straight = spec.get_int_attribute("oiio:UnassociatedAlpha")
        return kind == "openexr" or (kind == "tiff" and spec.alpha_channel >= 0 and not is_straight)


def read_stored(path: Path) -> np.ndarray:
    """Decode the stored values, even where transparent: (H, W, 4) with alpha, else (H, W, 3).

    Raises:
        OmniError: The file cannot be decoded.
    """
    with _open_image(path) as image:
        if isinstance(image, Image.Image):
            upright = convert_cmyk(ImageOps.exif_transpose(image))
            return np.array(upright.convert("RGBA" if upright.has_transparency_data else "RGB"))
        spec = image.spec()
        alpha = [spec.alpha_channel] if spec.alpha_channel >= 0 else []
        return _read_channels(image, _find_rgb_channels(spec) + alpha)


def _read_display_transform(spec: oiio.ImageSpec) -> DisplayTransform:
    aspect = spec.get_float_attribute("PixelAspectRatio", 1.0)
    return DisplayTransform.from_orientation(spec.get_int_attribute("Orientation", 1), aspect)


def _find_rgb_channels(spec: oiio.ImageSpec) -> list[int]:
    """Return the indices of the R, G and B channels; the first channel three times for gray."""
    names = [name.rpartition(".")[2].upper() for name in spec.channelnames]
    if {"R", "G", "B"} <= set(names):
        return [names.index(name) for name in "RGB"]
    return [0, 1, 2] if spec.nchannels >= 3 else [0, 0, 0]


def _read_channels(source: oiio.ImageInput, channels: list[int]) -> np.ndarray:
    """Read channels at their full bit depth, cropped or padded to the display window."""
    spec = source.spec()
    sample_type = str(spec.format)
    sample_type = sample_type if sample_type in ("uint8", "uint16") else "float"
    pixels = source.read_image(0, 0, 0, spec.nchannels, sample_type)
    if pixels is None:
        raise ValueError(source.geterror())
    if spec.roi_full != spec.roi:
        # Renderers store only the part of the frame that is not empty, or some overscan.
        import OpenImageIO as oiio

        stored = oiio.ImageBuf(pixels)
        stored.set_origin(spec.x, spec.y)
        pixels = np.asarray(stored.get_pixels(sample_type, spec.roi_full))
    pixels = pixels.reshape(spec.full_height, spec.full_width, -1)[..., channels]
    return _read_display_transform(spec).apply(pixels)


def read_mask(path: Path) -> tuple[np.ndarray, bool]:
    """Decode a mask: the labels of a palette image, else as `extract_mask` does.

    Returns:
        `(H, W)` uint8 or uint16 values or `(H, W, 3)` uint8 colors, oriented as displayed, and
        whether they are labels.

    Raises:
        OmniError: The file cannot be decoded.
    """
    with _open_image(path) as image:
        if isinstance(image, Image.Image) and image.mode == "P" and _holds_labels(image):
            return np.array(ImageOps.exif_transpose(image)), True
    values = read_layer(path)
    if values.dtype == np.float32:
        values = saturate_cast(np.nan_to_num(values).clip(0, 1) * 255, np.dtype(np.uint8))
    return extract_mask(values), False


def extract_mask(image: np.ndarray) -> np.ndarray:
    """Return the mask `(H, W)` in an RGB(A) image: its binarized alpha, or else its gray values.

    An opaque image in color is returned as `(H, W, 3)` uint8.
    """
    if image.shape[2] == 4:
        alpha = image[..., 3]
        white = white_level(image.dtype)
        if alpha.min() < white / 2:
            # The object may be translucent or absent, and lossy alpha is never exactly 0.
            return (alpha > max(alpha.max() / 2, white / 10)).astype(np.uint8) * np.uint8(255)
    colors = image[..., :3]
    channels = np.ascontiguousarray(np.moveaxis(colors, -1, 0))  # a short last axis is slow
    brightest = max(float(channels.max()), white_level(image.dtype) / 4)
    if np.ptp(channels, axis=0).max() > _MAX_TINT_FRACTION * brightest:
        return np.ascontiguousarray(reduce_to_8bit(colors))
    return colors[..., 1].copy()


def _holds_labels(image: Image.Image) -> bool:
    """Return whether a palette image holds labels, rather than a cut-out or a binary mask."""
    indices, first = np.unique(np.array(image), return_index=True)
    colors = np.array(image.convert("RGBA")).reshape(-1, 4)[first]
    rgb = colors[:, :3]
    alpha = colors[:, 3]
    if alpha.min() == 0:
        is_uniform = len(np.unique(alpha)) <= 2 and len(indices) <= _MAX_PALETTE_LABELS
        return is_uniform and indices[alpha == 0].tolist() in ([0], [0, 255])
    return not ((rgb == rgb[:, :1]).all() and rgb.min() == 0 and rgb.max() == 255)
