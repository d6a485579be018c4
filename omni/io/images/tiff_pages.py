"""Open TIFF files, and decode their pages to RGB. tifffile reads all of them, under any name."""

import logging
import math
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import cv2
import numpy as np
from tifffile import COMPRESSION, EXTRASAMPLE, PHOTOMETRIC, TiffFile, TiffPage

from omni.errors import OmniError
from omni.io.images.display import DisplayTransform
from omni.io.images.levels import saturate_cast, white_level
from omni.runtime.memory import require_memory

__all__ = [
    "count_colors",
    "decode_samples",
    "decode_still",
    "find_alpha",
    "interpret_colors",
    "is_tiff",
    "open_tiff",
    "read_still_geometry",
]

_SIGNATURES = b"II*\0", b"MM\0*", b"II+\0", b"MM\0+"
"""First bytes of TIFF and BigTIFF files in both byte orders."""
_GRAY_OR_RGB = PHOTOMETRIC.MINISBLACK, PHOTOMETRIC.MINISWHITE, PHOTOMETRIC.RGB, PHOTOMETRIC.MASK
_CONVERTED_BY_CODEC = PHOTOMETRIC.YCBCR, PHOTOMETRIC.CIELAB, PHOTOMETRIC.LOGL, PHOTOMETRIC.LOGLUV
"""Interpretations that `decode_samples` turns into RGB."""
_FULL_SIZE_TAGS = 33301, 33300
"""Pixar's tags for the height and width of a frame that is stored in part, or with overscan."""


def is_tiff(path: Path) -> bool:
    """Return whether a file starts like a TIFF file, or raise `OSError`."""
    with open(path, "rb") as file:
        return file.read(4) in _SIGNATURES


@contextmanager
def open_tiff(path: Path, **options: object) -> Iterator[TiffFile]:
    """Open a file with the `options` of `TiffFile`, which logs nothing meanwhile.

    tifffile logs the defects that it works around. The callers report them in the user's terms.

    Raises:
        OmniError: The file has no page.
    """

    def reject(record: logging.LogRecord) -> bool:
        return False

    logger = logging.getLogger("tifffile")
    logger.addFilter(reject)
    try:
        with TiffFile(path, **options) as file:  # type: ignore[arg-type]
            if not file.pages:
                raise OmniError(f"{path} is truncated before its first page: copy it again")
            yield file
    finally:
        logger.removeFilter(reject)


def find_alpha(page: TiffPage) -> int | None:
    """Return the index of the sample that holds a page's alpha, if there is one."""
    first = page.samplesperpixel - len(page.extrasamples)
    for index, kind in enumerate(page.extrasamples, first):
        if kind != EXTRASAMPLE.UNSPECIFIED:
            return index
    is_untagged_rgba = page.samplesperpixel == first == 4 and page.photometric == PHOTOMETRIC.RGB
    return 3 if is_untagged_rgba else None


def count_colors(page: TiffPage) -> int:
    """Count the samples of a page's pixels, apart from alpha."""
    return page.samplesperpixel - (find_alpha(page) is not None)


def decode_samples(page: TiffPage, converts: bool = True) -> np.ndarray:
    """Decode a page's values (depth, h, w, samples). If it `converts`, luma and chroma give RGB."""
    needs_codec = page.photometric in _CONVERTED_BY_CODEC and page.compression != COMPRESSION.JPEG
    if converts and needs_codec:
        return _decode_with_libtiff(page)[None, ..., :3]
    samples = np.moveaxis(page.asarray(squeeze=False), 0, -1)
    return samples.reshape(*samples.shape[:3], -1)


def _decode_with_libtiff(page: TiffPage) -> np.ndarray:
    """Decode a page to RGBA (h, w, 4), also from the subsampled chroma that FFmpeg writes."""
    import imagecodecs

    listed = page.tags.valueof("TileOffsets" if page.is_tiled else "StripOffsets")
    shares_header = tuple(listed) != tuple(page.dataoffsets)
    data = np.memmap(page.parent.filehandle.path, mode="c" if shares_header else "r")
    if shares_header:  # libtiff reads where the header points, so move the pixels there in memory
        for target, source, size in zip(listed, page.dataoffsets, page.databytecounts, strict=True):
            data[target : target + size] = data[source : source + size]
    return imagecodecs.tiff_decode(data, page.index, asrgb=True)


def interpret_colors(page: TiffPage, samples: np.ndarray) -> np.ndarray:
    """Convert samples (h, w, n) to RGB (h, w, 3) as the page's photometric interpretation says.

    Gray and RGB keep their values. Others need the whole range of their type, as after `_widen`.

    Raises:
        OmniError: omni does not know the interpretation.
    """
    white = white_level(samples.dtype)
    match page.photometric:
        case PHOTOMETRIC.PALETTE if page.colormap is not None:
            table = np.asarray(page.colormap).T
            # Some programs write 8-bit entries.
            table = table // 257 if table.max() > 255 else table
            return table.astype(np.uint8)[samples[..., 0].astype(np.intp)]
        case PHOTOMETRIC.MINISWHITE if samples.dtype == np.uint8:  # as in libtiff's programs
            return np.repeat(~samples[..., :1], 3, axis=2)
        case PHOTOMETRIC.SEPARATED if samples.shape[2] >= 4:
            light = 1 - samples[..., :4] * np.float32(1 / white)
            return saturate_cast(light[..., :3] * light[..., 3:] * white, samples.dtype)
        case kind if kind in (*_GRAY_OR_RGB, *_CONVERTED_BY_CODEC):
            return samples.take([0, 1, 2] if samples.shape[2] >= 3 else [0, 0, 0], axis=2)
    kind = getattr(page.photometric, "name", page.photometric)
    raise OmniError(
        f"{page.parent.filehandle.path} holds neither gray nor color values, but those of the "
        f"kind {kind}, as a camera's raw file does: export it as a gray or RGB TIFF"
    )


def read_still_geometry(page: TiffPage) -> tuple[DisplayTransform, tuple[int, int]]:
    """Return how a single image is displayed, and the size (h, w) of its whole frame."""
    x, y = (np.float32(value) for value in page.get_resolution())
    aspect = float(y / x) if x and y and "YResolution" in page.tags else 1.0
    display = DisplayTransform.from_orientation(page.tags.valueof("Orientation", 1), aspect)
    height, width = map(page.tags.valueof, _FULL_SIZE_TAGS)
    return display, (height, width) if height and width else (page.imagelength, page.imagewidth)


def decode_still(page: TiffPage, keeps_labels: bool = False) -> np.ndarray:
    """Decode a single image as displayed: (H, W, 3), or (H, W, 4) with its alpha as stored.

    Args:
        page: The image.
        keeps_labels: Whether signed and 32-bit integers keep their values, limited to uint16.

    Returns:
        uint8, uint16 or float32 values. White is the largest value of the type, or else 1.

    Raises:
        OmniError: The image is too large, or its colors cannot be interpreted.
    """
    display, size = read_still_geometry(page)
    pixels = max(math.prod(size), page.size // page.samplesperpixel)
    name = f"image {page.parent.filehandle.path}"
    require_memory(8 * (page.samplesperpixel + 3) * pixels, name, "use a smaller image")
    samples = decode_samples(page)[0]
    if keeps_labels and samples.dtype.kind in "iu" and samples.dtype not in (np.uint8, np.uint16):
        samples = saturate_cast(samples.astype(np.float64), np.dtype(np.uint16))
    elif page.photometric not in (PHOTOMETRIC.PALETTE, *_CONVERTED_BY_CODEC):
        samples = _widen(samples, page.bitspersample)
    image = interpret_colors(page, samples)
    if (alpha := find_alpha(page)) is not None:
        image = np.dstack([image, samples[..., alpha]])
    return display.apply(image if image.shape[:2] == size else _place(page, image, size))


def _widen(samples: np.ndarray, bits: int) -> np.ndarray:
    """Scale samples of `bits` bits to the range of uint8 or uint16, or else to a white of 1."""
    samples = samples.astype(np.uint8) if samples.dtype == bool else samples
    if samples.dtype.kind == "f":
        return samples.astype(np.float32, copy=False)
    if samples.dtype not in (np.uint8, np.uint16):
        return samples.astype(np.float32) * np.float32(1 / np.iinfo(samples.dtype).max)
    if not isinstance(bits, int) or bits >= 8 * samples.itemsize:
        return samples
    scaled = samples.astype(np.uint32) * white_level(samples.dtype) // (2**bits - 1)
    return scaled.astype(samples.dtype)


def _place(page: TiffPage, image: np.ndarray, size: tuple[int, int]) -> np.ndarray:
    """Crop or pad the stored part (h, w, C) of a frame to the whole frame of `size`."""
    positions = (page.tags.valueof(name, (0, 1)) for name in ("XPosition", "YPosition"))
    x, y = (
        round(numerator / denominator * (resolution or 1))
        for (numerator, denominator), resolution in zip(
            positions, page.get_resolution(), strict=True
        )
    )
    shift = np.array([[1, 0, x], [0, 1, y]], np.float64)
    return cv2.warpAffine(image, shift, size[::-1], flags=cv2.INTER_NEAREST)
