"""List and decode the frames of a TIFF recording, however its pages are grouped."""

import json
import math
from collections import Counter
from collections.abc import Iterable, Iterator, Sequence
from contextlib import AbstractContextManager
from dataclasses import dataclass, field, replace
from itertools import groupby
from operator import attrgetter
from pathlib import Path
from xml.etree import ElementTree

import numpy as np
from tifffile import COMPRESSION, PHOTOMETRIC, TIFF, TiffFile, TiffFrame, TiffPage, TiffPageSeries

from omni.errors import OmniError, wrap_errors
from omni.io.images.stacks import convert_to_rgb
from omni.io.images.tiff_pages import (
    count_colors,
    decode_samples,
    find_alpha,
    interpret_colors,
    open_tiff,
)
from omni.io.images.tiff_times import Timing, read_timing

__all__ = [
    "Plane",
    "TiffStack",
    "count_images",
    "end_at_defect",
    "find_still",
    "list_first_series",
    "open_stack",
    "read_planes",
]

_AXIS_NAMES = {"C": "channels", "Z": "z-slices", "T": "time points", "R": "positions"}
"""Words for tifffile's axis codes in messages."""
_PLAIN_KINDS = "shaped", "uniform", "generic"
"""tifffile's kinds of series for files without a microscope's metadata."""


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


@dataclass(frozen=True)
class TiffStack:
    """The frames of a recording.

    Attributes:
        planes: The frames before any defect.
        defect: Why there are no more, to follow the file's name; empty if these are all.
        doubts: What may have been misunderstood, each to follow the file's name.
        timing: The stated times.
        is_volume: Whether the metadata call the frames z-slices, as ImageJ does by default.
        files: Resolved paths of all files that hold its pages, also after a defect.
    """

    planes: list[Plane]
    defect: str = ""
    doubts: list[str] = field(default_factory=list)
    timing: Timing = Timing()
    is_volume: bool = False
    files: frozenset[Path] = frozenset()


def open_stack(path: Path) -> TiffStack:
    """List the frames of a file without thumbnails, and those of files that its metadata name.

    Raises:
        OmniError: The file has no readable frame, or several channels or stack axes.
    """
    with _report_damage(path), open_tiff(path, omexml=_read_companion(path)) as file:
        series = None if _is_plain(file) else file.series[0]
        stack = _list_series(path, file) if series else _list_pages(path, file)
        stack = _check_end(file, end_at_defect(_note_thumbnails(stack)))
        parts = [page.parent for page in series if page] if series and series.is_multifile else []
        files = frozenset(Path(part.filehandle.path).resolve() for part in {file, *parts})
        if not stack.planes:
            raise OmniError(f"{path} {stack.defect}: copy it again from its source")
        return replace(stack, timing=read_timing(file, series, len(stack.planes)), files=files)


def find_still(file: TiffFile) -> TiffPage:
    """Return the first image of a file that is not a thumbnail."""
    if not file.pages.is_multipage:
        return file.pages.first
    return _read_page(file, _list_images(file)[0])


def count_images(file: TiffFile) -> int:
    """Count the images in the file itself, without thumbnails."""
    first = file.pages.first
    if file.pages.is_multipage:
        return len(_list_images(file))
    is_packed = file.is_imagej or file.is_stk or file.is_shaped
    return first.imagedepth * (max(1, file.series[0].size // first.size) if is_packed else 1)


def _list_images(file: TiffFile) -> list[Plane]:
    pages = filter(_is_image, map(file.pages.get, range(len(file.pages))))
    return _drop_thumbnails([plane for page in pages for plane in _locate(page)])


def list_first_series(path: Path) -> list[Plane]:
    """List the planes of tifffile's first series with their stored values, as omni 0.2 read them.

    Raises:
        OmniError: The file cannot be read.
    """
    with _report_damage(path), open_tiff(path) as file:
        planes = filter(None, _locate_series(file.series[0]))
        return [replace(plane, is_converted=False) for plane in planes]


def read_planes(
    planes: Sequence[Plane], positions: Iterable[int], for_masks: bool = False
) -> Iterator[np.ndarray]:
    """Yield the (H, W, 3) frames at some positions, as uint8, uint16 or float32 in native values.

    With `for_masks`, a single channel keeps its stored values, and any alpha is a fourth channel.

    Raises:
        OmniError: A frame cannot be decoded.
    """
    for path, group in groupby((planes[position] for position in positions), attrgetter("path")):
        with _report_damage(path), TiffFile(path) as file:
            for _, layers in groupby(group, attrgetter("header", "segments")):
                volume = list(layers)
                page = _read_page(file, volume[0])
                samples = decode_samples(page)
                for plane in volume:
                    yield _convert(page, samples[plane.depth], plane.is_converted, for_masks)


def _convert(page: TiffPage, samples: np.ndarray, converts: bool, for_masks: bool) -> np.ndarray:
    """Convert samples (H, W, n) to a frame of `read_planes`."""
    has_labels = for_masks and count_colors(page) == 1
    colors = interpret_colors(page, samples) if converts and not has_labels else samples
    frame = convert_to_rgb(colors)
    alpha = find_alpha(page) if for_masks else None
    return frame if alpha is None else np.dstack([frame, samples[..., alpha].astype(frame.dtype)])


def _report_damage(path: Path) -> AbstractContextManager[None]:
    remedy = "the file may be damaged; copy it again from its source, or re-export it as a TIFF"
    return wrap_errors(f"{path} cannot be read", remedy)


def _read_page(file: TiffFile, plane: Plane) -> TiffPage:
    offset, index = plane.header
    file.filehandle.seek(offset)
    page = TiffPage(file, index)
    page.dataoffsets, page.databytecounts = plane.segments
    return page


def _read_companion(path: Path) -> str | None:
    """Return the OME metadata that another file of the same folder holds for this one, if any."""
    with open_tiff(path) as file:
        xml = file.ome_metadata or ""
    link = ElementTree.fromstring(xml).find("{*}BinaryOnly") if "BinaryOnly" in xml else None
    if link is None:
        return None
    companion = path.parent / Path(link.get("MetadataFile", "")).name
    if not companion.is_file():
        return None
    if companion.suffix == ".ome":
        return companion.read_text(encoding="utf-8")
    with open_tiff(companion) as file:
        return file.ome_metadata


def _is_plain(file: TiffFile) -> bool:
    kinds = (kind for kind in TIFF.SERIES if kind not in _PLAIN_KINDS)
    return file.is_shaped or not any(getattr(file, f"is_{kind}", False) for kind in kinds)


def _is_image(page: TiffPage | TiffFrame) -> bool:
    """Return whether a page is neither empty nor marked as a thumbnail or a transparency mask."""
    return bool(page.size) and not page.keyframe.is_reduced and not page.keyframe.is_mask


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
            return not is_measured and page.bitspersample == 8
        case PHOTOMETRIC.YCBCR:
            return page.compression != COMPRESSION.JPEG
    return page.photometric not in (PHOTOMETRIC.MINISBLACK, PHOTOMETRIC.RGB)


def _locate(page: TiffPage | TiffFrame, count: int = 1) -> list[Plane]:
    """List the planes of a page, and of `count - 1` more whose pixels follow without a header."""
    header = page.keyframe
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


def _locate_series(series: TiffPageSeries) -> list[Plane | None]:
    """List the planes of a series; None stands for a missing one."""
    first = series[0]
    count = series.size // series.keyframe.size
    # ImageJ writes stacks beyond 4 GB as one page, and MetaMorph all of them.
    if first is not None and count > 1 and series.dataoffset is not None:
        return [*_locate(first, count)]
    return [plane for page in series for plane in ([None] if page is None else _locate(page))]


def _list_series(path: Path, file: TiffFile) -> TiffStack:
    """List the planes of a file in the order that a microscope's metadata give them."""
    series = [part for part in file.series if _is_image(part.keyframe)] or [file.series[0]]
    if series[0].kind == "generic":  # the metadata do not fit the pages
        sizes = file.imagej_metadata or {}
        _check_axes(path, "TZC", [sizes.get(key, 1) for key in ("frames", "slices", "channels")])
        return _list_pages(path, file)
    main = max(series, key=lambda part: part.keyframe.size)
    _check_axes(path, main.axes, main.shape)
    peers = [part for part in series if part.keyframe.shape == main.keyframe.shape]
    if len(peers) > 1 and any(part.size > part.keyframe.size for part in peers):
        raise OmniError(
            f"{path} holds {len(peers)} separate series, such as stage positions: save the one to "
            "track as a file of its own"
        )
    found = [plane for part in series for plane in _locate_series(part)]
    if None in found:
        missing = found.index(None)
        defect = (
            f"lacks {found.count(None)} of the {len(found)} frames that it lists, so it is "
            "truncated, or a file of its set is missing"
        )
        return TiffStack(list(filter(None, found[:missing])), defect)
    planes = list(filter(None, found))
    if not main.is_multifile:  # pages that were appended after the metadata were written
        levels = [level for part in file.series for level in part.levels]
        listed = sum(len(level) for level in levels if not level.keyframe.is_subifd)
        listed = min(listed, len(planes)) if len(levels) == 1 else listed
        later = map(file.pages.get, range(listed, len(file.pages)))
        planes += [plane for page in later if _is_image(page) for plane in _locate(page)]
    return TiffStack(planes, is_volume=main.sizes.get("Z", 1) > 1)


def _list_pages(path: Path, file: TiffFile) -> TiffStack:
    """List the planes of all pages. Scripts describe each array that they append on its own."""
    planes: list[Plane] = []
    expected = 0
    volumes = 0
    doubts = []
    for index in range(len(file.pages)):
        try:
            page = file.pages.get(index).keyframe
        except Exception:  # a damaged header can raise anything
            return TiffStack(planes, f"is truncated or damaged at page {index + 1}")
        if not _is_image(page):
            continue
        count = 1
        if (text := page.shaped_description or "").startswith("{"):
            array = json.loads(text)
            shape = array["shape"]
            pages = max(1, math.prod(shape) // page.size)
            stacked = next(n for n in range(len(shape) + 1) if math.prod(shape[:n]) >= pages)
            axes = array.get("axes") or "Q" * stacked
            _check_axes(path, axes, shape)
            volumes += "Z" in axes and pages > 1
            expected = len(planes) + pages
            count = pages if array.get("truncated") else 1
            if page.axes == "SYX" and len(shape) == 3 and "axes" not in array and not doubts:
                doubts.append(
                    f"stores arrays of shape {tuple(shape)} as color images: if they are gray "
                    'frames, write them with photometric="minisblack"'
                )
        planes += _locate(page, count)
    if volumes > 1:
        _check_axes(path, "TZ", (volumes, len(planes) // volumes))
    if len(planes) == 1:
        expected = max(expected, (file.imagej_metadata or {}).get("images", 1))
    defect = f"is truncated: it lists {expected} frames" if len(planes) < expected else ""
    first = file.pages.first
    if count_colors(first) == 2 or count_colors(first) > 4:
        _check_axes(path, "TC", (len(planes), count_colors(first)))
    return TiffStack(planes, defect, doubts, is_volume=volumes > 0)


def _check_axes(path: Path, axes: str, shape: Sequence[int]) -> None:
    """Raise `OmniError` unless there is at most one stack axis, which is interpreted as time."""
    sizes = [
        pair for pair in zip(axes, shape, strict=False) if pair[0] not in "YXS" and pair[1] > 1
    ]
    if len(sizes) > 1 or "C" in dict(sizes):
        contents = " and ".join(
            f"{size} {_AXIS_NAMES.get(axis, 'steps of an unnamed axis')}" for axis, size in sizes
        )
        raise OmniError(
            f"{path} holds {contents}: save a time series of a single channel and z-slice"
        )


def _drop_thumbnails(planes: list[Plane]) -> list[Plane]:
    """Leave out small pages that are not marked: one of a size, or one beside each frame."""
    counts = Counter(plane.size for plane in planes)
    main = max(counts, key=math.prod, default=(0, 0))
    runs = {size for size, run in groupby(planes, attrgetter("size")) if len(list(run)) > 1}
    small = {
        size
        for size, count in counts.items()
        if count in (1, counts[main])
        and size not in runs
        and all(2 * side <= full + 1 for side, full in zip(size, main, strict=True))
    }
    return [plane for plane in planes if plane.size not in small]


def _note_thumbnails(stack: TiffStack) -> TiffStack:
    """Do `_drop_thumbnails`, and add a doubt if there are any."""
    planes = _drop_thumbnails(stack.planes)
    if dropped := len(stack.planes) - len(planes):
        doubt = f"has {dropped} smaller page(s), which are left out as thumbnails"
        return replace(stack, planes=planes, doubts=[*stack.doubts, doubt])
    return stack


def end_at_defect(stack: TiffStack) -> TiffStack:
    """Keep the frames before the first one that is incomplete, or unlike the others."""
    planes = stack.planes
    for index, plane in enumerate(planes):
        if not plane.is_intact:
            return replace(stack, planes=planes[:index], defect=f"is truncated in frame {index}")
        if plane.layout != planes[0].layout:
            defect = (
                f"has pages of different sizes or types: frame {index} has {plane.describe()}, "
                f"after {planes[0].describe()}"
            )
            return replace(stack, planes=planes[:index], defect=defect)
    return stack if planes or stack.defect else replace(stack, defect="has no image")


def _check_end(file: TiffFile, stack: TiffStack) -> TiffStack:
    """Note if the last page links to another, where tifffile ends its list without an error."""
    link = file.pages.next_page_offset
    if stack.defect or link is None or (file.is_scanimage and not file.is_bigtiff):
        return stack
    file.filehandle.seek(link)
    data = file.filehandle.read(file.tiff.offsetsize)
    offset = int.from_bytes(data, "little" if file.byteorder == "<" else "big")
    if offset == file.filehandle.size:  # some cameras announce each page before they have it
        doubt = f"ends where frame {len(stack.planes)} should begin, so it may be truncated"
        return replace(stack, doubts=[*stack.doubts, doubt])
    if offset or len(data) < file.tiff.offsetsize:
        return replace(stack, defect=f"is truncated or damaged after frame {len(stack.planes) - 1}")
    return stack
