"""List the frames of a TIFF recording, however its pages are grouped."""

import json
import math
from collections import Counter
from collections.abc import Sequence
from dataclasses import dataclass, field, replace
from itertools import groupby
from operator import attrgetter
from pathlib import Path
from xml.etree import ElementTree

from tifffile import TIFF, TiffFile, TiffFrame, TiffPage

from omni.errors import OmniError
from omni.io.images.tiff_blocks import BLOCK_DOUBT, may_hold_frames
from omni.io.images.tiff_pages import (
    count_colors,
    open_tiff,
)
from omni.io.images.tiff_planes import Plane, locate_page, locate_series, read_header, report_damage
from omni.io.images.tiff_times import Timing, read_timing

__all__ = [
    "TiffStack",
    "count_images",
    "end_at_defect",
    "find_still",
    "list_first_series",
    "open_stack",
]

_AXIS_NAMES = {"C": "channels", "Z": "z-slices", "T": "time points", "R": "positions"}
"""Words for tifffile's axis codes in messages."""
_PLAIN_KINDS = "shaped", "uniform", "generic"
"""tifffile's kinds of series for files without a microscope's metadata."""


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
    with report_damage(path), open_tiff(path, omexml=_read_companion(path)) as file:
        series = None if _is_plain(file) else file.series[0]
        stack = _list_series(path, file) if series else _list_pages(path, file)
        stack = _check_end(file, end_at_defect(_note_thumbnails(stack)))
        if stack.defect and (sizes := file.imagej_metadata):  # tifffile has dropped the axes
            _check_axes(
                path, "TZC", [sizes.get(key, 1) for key in ("frames", "slices", "channels")]
            )
        parts = [page.parent for page in series if page] if series and series.is_multifile else []
        files = frozenset(Path(part.filehandle.path).resolve() for part in {file, *parts})
        if not stack.planes:
            raise OmniError(f"{path} {stack.defect}: copy it again from its source")
        return replace(stack, timing=read_timing(file, series, len(stack.planes)), files=files)


def find_still(file: TiffFile) -> TiffPage:
    """Return the first image of a file that is not a thumbnail."""
    if not file.pages.is_multipage:
        return file.pages.first
    return read_header(file, _list_images(file)[0])


def count_images(file: TiffFile) -> int:
    """Count the images in the file itself, without thumbnails."""
    first = file.pages.first
    if file.pages.is_multipage:
        return len(_list_images(file))
    packed = (series for kind in ("shaped", "imagej", "stk") for series in file.series(kind=kind))
    return first.imagedepth * max(1, next(packed, first).size // first.size)


def _list_images(file: TiffFile) -> list[Plane]:
    pages = filter(_is_image, map(file.pages.get, range(len(file.pages))))
    return _drop_thumbnails([plane for page in pages for plane in locate_page(page)])


def list_first_series(path: Path) -> list[Plane]:
    """List the planes of tifffile's first series with their stored values, as omni 0.2 read them.

    Raises:
        OmniError: The file cannot be read.
    """
    with report_damage(path), open_tiff(path) as file:
        planes = filter(None, locate_series(file.series[0]))
        return [replace(plane, is_converted=False) for plane in planes]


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
    header = page.keyframe or page.aspage()
    return bool(header.size) and not header.is_reduced and not header.is_mask


def _list_series(path: Path, file: TiffFile) -> TiffStack:
    """List the planes of a file in the order that a microscope's metadata give them."""
    series = [part for part in file.series if _is_image(part.keyframe)] or [file.series[0]]
    if series[0].kind == "generic":  # the metadata do not fit the pages
        return _list_pages(path, file)
    main = max(series, key=lambda part: part.keyframe.size)
    _check_axes(path, main.axes, main.shape)
    peers = [part for part in series if part.keyframe.shape == main.keyframe.shape]
    if len(peers) > 1 and any(part.size > part.keyframe.size for part in peers):
        raise OmniError(
            f"{path} holds {len(peers)} separate series, such as stage positions: save the one to "
            "track as a file of its own"
        )
    found = [plane for part in series for plane in locate_series(part)]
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
        planes += [plane for page in later if _is_image(page) for plane in locate_page(page)]
    return TiffStack(planes, is_volume=main.sizes.get("Z", 1) > 1)


def _list_pages(path: Path, file: TiffFile) -> TiffStack:
    """List the planes of all pages. Scripts describe each array that they append on its own."""
    planes: list[Plane] = []
    expected = 0
    volumes = 0
    is_block = False
    for index in range(len(file.pages)):
        try:
            page = file.pages.get(index).aspage()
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
            if not index and 1 < pages == len(file.pages) and file.series[0].dataoffset:
                planes = locate_page(page, pages)  # one block, whose other headers need not be read
                break
        # Only the first page of an array has a description.
        if text or len(planes) >= expected:
            is_block = is_block or may_hold_frames(page)
        planes += locate_page(page, count)
    if volumes > 1:
        _check_axes(path, "TZ", (volumes, len(planes) // volumes))
    if len(planes) == 1:
        expected = max(expected, (file.imagej_metadata or {}).get("images", 1))
    defect = f"is truncated: it lists {expected} frames" if len(planes) < expected else ""
    first = file.pages.first
    if count_colors(first) == 2 or count_colors(first) > 4:
        _check_axes(path, "TC", (len(planes), count_colors(first)))
    return TiffStack(planes, defect, [BLOCK_DOUBT] * is_block, is_volume=volumes > 0)


def _check_axes(path: Path, axes: str, shape: Sequence[int]) -> None:
    """Raise `OmniError` unless there is at most one stack axis, which is interpreted as time."""
    sizes = [
        pair for pair in zip(axes, shape, strict=False) if pair[0] not in "YXS" and pair[1] > 1
    ]
    if len(sizes) > 1 or "C" in dict(sizes):
        contents = " and ".join(
            f"{size} {_AXIS_NAMES.get(axis, 'steps of an unnamed axis')}" for axis, size in sizes
        )
        relabel = (
            '. If they are time points, label them as frames: with metadata={"axes": "TYX"} in '
            "tifffile, or under Image > Properties in ImageJ"
        ) * (len(sizes) == 1)
        raise OmniError(
            f"{path} holds {contents}: save a time series of a single channel and z-slice{relabel}"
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
