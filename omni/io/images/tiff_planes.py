"""Locate the images of a TIFF stack, and decode them later without listing the pages again."""

from collections.abc import Iterable, Iterator, Sequence
from contextlib import AbstractContextManager
from dataclasses import dataclass
from itertools import groupby
from operator import attrgetter
from pathlib import Path

import numpy as np
from tifffile import COMPRESSION, PHOTOMETRIC, TiffFile, TiffFrame, TiffPage, TiffPageSeries

from omni.errors import wrap_errors
from omni.io.images.stacks import convert_to_rgb
from omni.io.images.tiff_pages import (
    count_colors,
    decode_samples,
    find_alpha,
    interpret_colors,
)
from omni.runtime.memory import require_memory

__all__ = ["Plane", "locate_page", "locate_series", "read_header", "read_planes", "report_damage"]


@dataclass(frozen=True)
class Plane:
    """Where one image is stored.

    Attributes:
        path: Absolute path of the file.
        header: Offset and index of the page that describes the image.
        segments: Offsets and lengths of its strips or tiles. Many planes can share one header.
        depth: Index within a page that holds a volume.
        layout: Height, width, number of samples and their type.
        is_converted: Whether its values are not gray or RGB as they are stored.
        is_intact: Whether its segments lie within the file.
    """

    path: Path
    header: tuple[int, int]
    segments: tuple[tuple[int, ...], tuple[int, ...]]
    depth: int
    layout: tuple[int, int, int, str]
    is_converted: bool
    is_intact: bool

    @property
    def size(self) -> tuple[int, int]:
        """Height and width."""
        return self.layout[:2]

    def describe(self) -> str:
        """Describe the layout in a message."""
        height, width, samples, dtype = self.layout
        return f"{width}x{height} pixels of {samples} x {dtype}"


def locate_page(page: TiffPage | TiffFrame, count: int = 1) -> list[Plane]:
    """List the planes of a page, and of `count - 1` more whose pixels follow without a header."""
    header = page.keyframe or page.aspage()
    file = page.parent
    is_converted = _needs_interpretation(header)
    layout = header.imagelength, header.imagewidth, header.samplesperpixel, str(header.dtype)
    path = Path(file.filehandle.path)
    planes = []
    for index in range(min(count, 1 + file.filehandle.size // max(1, header.nbytes))):
        offsets = tuple(offset + index * header.nbytes for offset in page.dataoffsets)
        lengths = (header.nbytes,) if count > 1 and len(offsets) == 1 else page.databytecounts
        end = max(map(sum, zip(offsets, lengths, strict=False)), default=0)
        is_intact = 0 < end <= file.filehandle.size
        place = path, (page.offset or header.offset, page.index), (offsets, tuple(lengths))
        depths = range(min(header.imagedepth, file.filehandle.size))
        planes += [Plane(*place, depth, layout, is_converted, is_intact) for depth in depths]
    return planes


def locate_series(series: TiffPageSeries) -> list[Plane | None]:
    """List the planes of a series; None stands for a missing one."""
    first = series[0]
    count = series.size // series.keyframe.size
    # ImageJ writes stacks beyond 4 GB as one page, and MetaMorph all of them.
    if first is not None and count > 1 and series.dataoffset is not None:
        return [*locate_page(first, count)]
    return [plane for page in series for plane in ([None] if page is None else locate_page(page))]


def _needs_interpretation(page: TiffPage) -> bool:
    """Return whether the decoded samples of a stack's page differ from its gray or RGB values."""
    file = page.parent
    # ImageJ and Bio-Formats store the lookup table for measured values in these two ways.
    is_measured = file.is_imagej or file.is_ome
    match page.photometric:
        case PHOTOMETRIC.PALETTE if page.colormap is not None:
            ramp = np.arange(page.colormap.shape[1])
            return not is_measured and bool((page.colormap >> 8 != ramp).any())
        case PHOTOMETRIC.MINISWHITE:
            return not is_measured and (page.bitspersample, page.sampleformat) == (8, 1)
        case PHOTOMETRIC.YCBCR:
            return page.compression != COMPRESSION.JPEG
    return page.photometric not in (PHOTOMETRIC.MINISBLACK, PHOTOMETRIC.RGB)


def read_planes(
    planes: Sequence[Plane], positions: Iterable[int], for_masks: bool = False
) -> Iterator[np.ndarray]:
    """Yield the (H, W, 3) frames at some positions, as uint8, uint16 or float32 in native values.

    With `for_masks`, a single channel keeps its stored values, and any alpha is a fourth channel.

    Raises:
        OmniError: A frame cannot be decoded.
    """
    for path, group in groupby((planes[position] for position in positions), attrgetter("path")):
        with report_damage(path), TiffFile(path) as file:
            checked = 0
            for _, layers in groupby(group, attrgetter("header", "segments")):
                volume = list(layers)
                page = read_header(file, volume[0])
                if page.size > checked:  # the check takes longer than a small frame
                    require_memory(12 * page.size, f"a frame of {path}", "use a lower resolution")
                    checked = page.size
                samples = decode_samples(page, volume[0].is_converted)
                for plane in volume:
                    yield _convert(page, samples[plane.depth], plane.is_converted, for_masks)


def read_header(file: TiffFile, plane: Plane) -> TiffPage:
    """Read the page that decodes a plane of an open file."""
    offset, index = plane.header
    file.filehandle.seek(offset)
    page = TiffPage(file, index)
    page.dataoffsets, page.databytecounts = plane.segments
    return page


def _convert(page: TiffPage, samples: np.ndarray, converts: bool, for_masks: bool) -> np.ndarray:
    """Convert samples (H, W, n) to a frame of `read_planes`."""
    has_labels = for_masks and count_colors(page) == 1
    colors = interpret_colors(page, samples) if converts and not has_labels else samples
    frame = convert_to_rgb(colors)
    alpha = find_alpha(page) if for_masks else None
    return frame if alpha is None else np.dstack([frame, samples[..., alpha].astype(frame.dtype)])


def report_damage(path: Path) -> AbstractContextManager[None]:
    """Turn any failure while a stack is read into an `OmniError`."""
    remedy = "the file may be damaged; copy it again from its source, or re-export it as a TIFF"
    return wrap_errors(f"{path} cannot be read", remedy)
