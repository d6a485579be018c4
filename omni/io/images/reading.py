"""Read images and masks of any bit depth, palette, orientation or data window.

Sizes are (height, width) as displayed.
"""

import logging
from pathlib import Path
from typing import TYPE_CHECKING, Any

import numpy as np
from PIL import Image, ImageOps
from tifffile import EXTRASAMPLE, PHOTOMETRIC, TiffPage

from omni.errors import OmniError
from omni.geometry.raster import Raster
from omni.io.images.display import DisplayTransform, drop_alpha
from omni.io.images.levels import reduce_to_8bit, saturate_cast, white_level
from omni.io.images.listing import find_images, require_single_sequence
from omni.io.images.opening import OpenImage, open_image
from omni.io.images.profiles import Profile, convert_cmyk, parse_metadata
from omni.io.images.tiff_blocks import BLOCK_DOUBT, may_hold_frames, require_colors
from omni.io.images.tiff_pages import (
    count_colors,
    decode_still,
    find_alpha,
    read_still_geometry,
)
from omni.io.images.tiff_stacks import count_images
from omni.io.images.tiff_times import Timing, read_timing

if TYPE_CHECKING:
    # Imported lazily, because most commands do not need it.
    import OpenImageIO as oiio

__all__ = [
    "describe_channels",
    "extract_mask",
    "is_premultiplied",
    "list_images",
    "read_cicp",
    "read_image",
    "read_image_raster",
    "read_image_shape",
    "read_image_size",
    "read_image_timing",
    "read_layer",
    "read_mask",
    "read_profile",
    "read_stored",
    "require_no_blocks",
    "require_still",
]

_MAX_PLAUSIBLE_FPS = 1e6
"""Unset fields of a DPX header can contain arbitrary values."""
_ORIENTATION_TAG = 0x0112
"""EXIF tag of an image's rotation and mirroring."""
_MAX_TINT_FRACTION = 0.1
"""Difference between the channels of a gray mask that compression may cause, relative to white."""
_MAX_PALETTE_LABELS = 32
"""A palette image with transparency and more colors than this is a cut-out, not a label image."""

_log = logging.getLogger(__name__)


def list_images(path: Path) -> list[Path]:
    """List the images of a folder or pattern in natural order (2 before 10), as `find_images` does.

    Raises:
        OmniError: The folder is unreadable, has no images, or contains several sequences.
    """
    return require_single_sequence(find_images(path), path)


def read_image_size(path: Path) -> tuple[int, int]:
    """Read the displayed size (H, W) from the header of an image.

    Raises:
        OmniError: The file is not an image.
    """
    with open_image(path) as image:
        display, stored = _read_geometry(image)
    return display.size(stored)


def read_image_shape(path: Path) -> tuple[int, tuple[int, int]]:
    """Read the number of frames, which is 1 for a still, and the displayed size (H, W).

    Raises:
        OmniError: The file is not an image.
    """
    with open_image(path) as image:
        display, stored = _read_geometry(image)
        if isinstance(image, TiffPage):
            count = count_images(image.parent)
        elif isinstance(image, Image.Image):  # a photograph's further images are previews or maps
            count = 1 if image.format == "MPO" else getattr(image, "n_frames", 1)
        else:
            count = image.spec().depth
    return count, display.size(stored)


def require_still(path: Path) -> tuple[int, int]:
    """Do `read_image_size` for a file that must hold a single frame.

    Raises:
        OmniError: The file is not an image, or has several frames.
    """
    count, size = read_image_shape(path)
    if count > 1:
        raise OmniError(
            f"{path} holds {count} frames or pages, but each file of a sequence must be one image: "
            "give that file alone, or leave it out"
        )
    return size


def require_no_blocks(files: list[Path], path: Path) -> list[Path]:
    """Check that the images of the folder or pattern `path` are one frame each, and return them.

    Raises:
        OmniError: Their color planes may be gray frames, or a file is not an image.
    """
    with open_image(files[0]) as image:
        is_doubtful = isinstance(image, TiffPage) and may_hold_frames(image)
    if is_doubtful:
        require_colors(path, files, read_stored)
        _log.warning("%s %s", path, BLOCK_DOUBT)
    return files


def read_image_raster(path: Path) -> Raster | None:
    """Read the stored pixels from the header of an image; None unless it is anamorphic.

    Raises:
        OmniError: The file is not an image.
    """
    with open_image(path) as image:
        display, stored = _read_geometry(image)
    return display.to_raster(stored)


def _read_geometry(image: OpenImage) -> tuple[DisplayTransform, tuple[int, int]]:
    """Read how an image is displayed, and its stored size (h, w)."""
    if isinstance(image, TiffPage):
        return read_still_geometry(image)
    if isinstance(image, Image.Image):
        orientation = image.getexif().get(_ORIENTATION_TAG, 1)
        return DisplayTransform.from_orientation(orientation), (image.height, image.width)
    spec = image.spec()
    return _read_display_transform(spec), (spec.full_height, spec.full_width)


def describe_channels(path: Path) -> tuple[bool, tuple[str, ...]]:
    """Return whether an image is grayscale, and what an edited copy of it does not preserve.

    Raises:
        OmniError: The file is not an image.
    """
    with open_image(path) as image:
        if isinstance(image, TiffPage):
            is_gray = image.samplesperpixel == 1 and image.photometric != PHOTOMETRIC.PALETTE
            has_more = count_colors(image) > 3 + (image.photometric == PHOTOMETRIC.SEPARATED)
        elif isinstance(image, Image.Image):
            is_gray = image.mode in ("1", "L") and not image.has_transparency_data
            has_more = False
        else:
            spec = image.spec()
            is_gray = spec.nchannels == 1
            has_more = spec.nchannels > 3 + (spec.alpha_channel >= 0)
        aspect = _read_geometry(image)[0].aspect
    extras = {"channels other than RGBA": has_more, "non-square pixels": aspect != 1}
    return is_gray, tuple(name for name, present in extras.items() if present)


def read_image_timing(path: Path) -> Timing:
    """Read the frame rate from the header of an EXR, DPX or TIFF file, if it has one.

    Raises:
        OmniError: The file is not an image.
    """
    with open_image(path) as image:
        if isinstance(image, TiffPage):
            return read_timing(image.parent, None, 1)
        if isinstance(image, Image.Image):
            return Timing()
        spec = image.spec()
        numerator, denominator = spec.getattribute("FramesPerSecond") or (0, 1)  # EXR: a fraction
        film_fps = spec.get_float_attribute("dpx:FrameRate")
        video_fps = spec.get_float_attribute("dpx:TemporalFrameRate")
        rates = [
            rate
            for rate in (numerator / (denominator or 1), film_fps, video_fps)
            if 0 < rate < _MAX_PLAUSIBLE_FPS
        ]
        return Timing(rates[0]) if rates else Timing()


def read_profile(path: Path) -> Profile | None:
    """Read the color space of an image; None if it has none or, with a warning, an unusable one.

    Raises:
        OmniError: The file is not an image.
    """
    metadata: dict[Any, Any] = {}
    with open_image(path) as image:
        if isinstance(image, Image.Image):
            metadata |= image.info
        elif isinstance(image, TiffPage):
            metadata["icc_profile"] = image.iccprofile
        elif image.format_name() == "png":
            with Image.open(path, formats=["PNG"]) as header:
                metadata |= header.info
        elif image.format_name() in ("openexr", "hdr"):
            metadata["gamma"] = 1.0
            if xy := image.spec().getattribute("chromaticities"):
                metadata["chromaticity"] = (*xy[6:], *xy[:6])
        elif (icc := image.spec().getattribute("ICCProfile")) is not None:
            metadata["icc_profile"] = bytes(icc)
        metadata["cicp"] = read_cicp(path)
    try:
        return parse_metadata(metadata)
    except ValueError:
        _log.warning("ignoring the unsupported color profile of %s: convert it to sRGB", path)
        return None


def read_cicp(path: Path) -> bytes | None:
    """Read the H.273 codes in the cICP chunk of a PNG file, which Pillow skips, if there is one."""
    with open(path, "rb") as file:
        if file.read(8).startswith(b"\x89PNG"):
            while len(header := file.read(8)) == 8 and header[4:] != b"IDAT":
                if header == b"\0\0\0\4cICP":
                    return file.read(4)
                file.seek(int.from_bytes(header[:4]) + 4, 1)
    return None


def read_layer(path: Path, keeps_labels: bool = False) -> np.ndarray:
    """Decode an image to `(H, W, 3)` RGB, or to `(H, W, 4)` with straight alpha if it has any.

    See `decode_still` for `keeps_labels`.

    Returns:
        uint8, uint16 or float32 values in the file's color space, oriented as displayed.

    Raises:
        OmniError: The file cannot be decoded.
    """
    values = read_stored(path, keeps_labels)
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
    with open_image(path) as image:
        if isinstance(image, Image.Image):
            return False
        if isinstance(image, TiffPage):
            has_alpha = find_alpha(image) is not None
            return has_alpha and EXTRASAMPLE.UNASSALPHA not in image.extrasamples
        return bool(image.format_name() == "openexr")


def read_stored(path: Path, keeps_labels: bool = False) -> np.ndarray:
    """Decode the stored values, even where transparent: (H, W, 4) with alpha, else (H, W, 3).

    Raises:
        OmniError: The file cannot be decoded.
    """
    with open_image(path) as image:
        if isinstance(image, TiffPage):
            return decode_still(image, keeps_labels)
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
    with open_image(path) as image:
        if isinstance(image, Image.Image) and image.mode == "P" and _holds_labels(image):
            return np.array(ImageOps.exif_transpose(image)), True
    values = read_layer(path, keeps_labels=True)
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
