"""Read the physical size of a video's pixels, in which ImageJ and TrackMate state positions."""

import html
import re
from contextlib import suppress
from pathlib import Path
from typing import Annotated, Any

import tifffile
from pydantic import BaseModel, ConfigDict, Field

from omni.errors import OmniError, wrap_errors
from omni.io.images.numbering import list_sequence_files
from omni.io.tables.units import METERS, parse_unit
from omni.io.video.relocation import find_input
from omni.io.video.source import VideoSource
from omni.storage.store import Store

__all__ = ["Calibration", "find_calibration", "serialize_calibration"]

_MICROMETERS = "μm"
_SCREEN_DPI = 72

_MAX_CM_SHOWN_AS_MICROMETERS = {True: 1e-4, False: 1e-3}
"""Largest pixel whose unit ImageJ changes, by whether it wrote the file (its FileOpener.java)."""


class Calibration(BaseModel):
    """The scale that ImageJ gives the frames of a TIFF file.

    Attributes:
        unit: Unit in which ImageJ measures, from `parse_unit`. It may be unknown or empty.
        pixel_size: Width and height of a stored pixel in that unit.
        origin: (x, y) in stored pixels, from which ImageJ measures.
        size: (H, W) of the stored frames.
    """

    model_config = ConfigDict(frozen=True, allow_inf_nan=False)

    unit: str
    pixel_size: tuple[Annotated[float, Field(gt=0)], Annotated[float, Field(gt=0)]]
    origin: tuple[float, float] = (0, 0)
    size: tuple[Annotated[int, Field(gt=0)], Annotated[int, Field(gt=0)]]


def find_calibration(video: VideoSource | Store) -> Calibration | None:
    """Return the calibration of a video, or of the video of a run; None if it states none.

    Raises:
        OmniError: It is malformed, or the run has not recorded it and its TIFF files are gone.
    """
    if isinstance(video, VideoSource):
        files = [*filter(None, video.files), *video.media.files]
        return _read_calibration(files[0]) if files else None
    if "calibration" in (recorded := video.manifest["video"]):
        with wrap_errors(f"{video.run} is damaged", "process the video again"):
            record = recorded["calibration"]
            return None if record is None else Calibration.model_validate(record)
    source = video.manifest.get("source", {})
    name = video.timeline.names[0] or str(source.get("name"))
    if Path(name).suffix.lower() not in (".tif", ".tiff"):
        return None
    path = find_input(source.get("path", name), video.run)
    first = path / name if path.is_dir() else next(iter(list_sequence_files(path)), path)
    return _read_calibration(first)


def serialize_calibration(video: VideoSource) -> dict[str, Any]:
    """Return the `calibration` field of the manifest's `video` entry, unless it is malformed."""
    with suppress(OmniError):  # it concerns only tables in physical units, which then report it
        calibration = find_calibration(video)
        return {"calibration": calibration and calibration.model_dump(mode="json")}
    return {}


def _read_calibration(path: Path) -> Calibration | None:
    remedy = "restore the file, or give the positions in pixels, in the columns X (px) and Y (px)"
    with wrap_errors(f"the scale of {path} cannot be read", remedy):
        try:
            file = tifffile.TiffFile(path)
        except tifffile.TiffFileError:  # another format
            return None
        with file:
            page = file.pages.first
            fields = _parse_ome(file.ome_metadata or "") or _parse_tags(page, file.imagej_metadata)
            return (
                Calibration(**fields, size=(page.imagelength, page.imagewidth)) if fields else None
            )


def _parse_ome(xml: str) -> dict[str, Any]:
    """Return the fields that OME metadata state. Bio-Formats hands ImageJ micrometers."""
    pixels = re.search(r"<(?:\w+:)?Pixels\s[^>]*", xml)
    stated = dict(re.findall(r"PhysicalSize([XY]\w*)=[\"']([^\"']*)", pixels[0] if pixels else ""))
    sizes = [
        float(stated[axis]) * METERS[unit] / METERS[_MICROMETERS]
        for axis in "XY"
        if axis in stated
        and (unit := parse_unit(html.unescape(stated.get(f"{axis}Unit", _MICROMETERS)))) in METERS
    ]
    return {"unit": _MICROMETERS, "pixel_size": (sizes[0], sizes[-1])} if sizes else {}


def _parse_tags(page: tifffile.TiffPage, imagej: dict[str, Any] | None) -> dict[str, Any]:
    """Return the fields that ImageJ takes from the resolution tags and from its own metadata."""
    stated = imagej or {}
    width, height = (1 / (value or 1) for value in page.resolution)
    unit = {1: "", 2: "inch", 3: "cm"}.get(page.tags.valueof("ResolutionUnit"))
    if "unit" in stated:
        escape = r"\\u([0-9a-fA-F]{4})"
        unit = parse_unit(re.sub(escape, lambda code: chr(int(code[1], 16)), str(stated["unit"])))
    elif unit is None or (unit == "inch" and page.resolution[0] in (1, _SCREEN_DPI)):
        unit, width, height = "", 1, 1
    if unit == "cm" and width <= _MAX_CM_SHOWN_AS_MICROMETERS[imagej is not None]:
        unit, width, height = _MICROMETERS, 1e4 * width, 1e4 * height
    origin = stated.get("xorigin", 0), stated.get("yorigin", 0)
    if unit not in METERS and (width, height, origin) == (1, 1, (0, 0)):
        return {}
    return {"unit": unit, "pixel_size": (width, height), "origin": origin}
