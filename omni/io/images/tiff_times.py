"""Read the times that the metadata of a TIFF recording state: ImageJ, OME and other microscopes."""

import math
import re
import unicodedata
from dataclasses import dataclass, replace
from xml.etree import ElementTree

import numpy as np
from tifffile import TiffFile, TiffPageSeries

from omni.errors import short_repr

__all__ = ["Timing", "fit_timing", "parse_time_unit", "read_timing"]

_SI_EXPONENTS = dict(zip("yzafpnμm", range(-24, 0, 3), strict=True)) | {"u": -6, "c": -2, "d": -1}
"""Powers of ten of the prefixes that mean the same in either case."""
_SI_EXPONENTS |= {"": 0, "da": 1, "h": 2, "k": 3}
_LARGE_SI_EXPONENTS = dict(zip("MGTPEZY", range(6, 27, 3), strict=True))
"""Powers of ten of the prefixes that are capital letters."""
_PREFIX_WORDS = {"femto": "f", "pico": "p", "nano": "n", "micro": "u", "milli": "m"}
_LONG_UNITS_SECONDS = {
    r"min(ute)?s?": 60,
    r"h|hrs?|hours?": 3600,
    r"d|days?": 86_400,
    r"wks?|weeks?": 604_800,
}
"""Units by their spellings. Months and years have no fixed length."""
_MILLISECOND_KINDS = "mmstack", "ndtiff"
"""tifffile's series of Micro-Manager, whose times have no unit attached, and are not seconds."""


@dataclass(frozen=True)
class Timing:
    """The times of a recording.

    Attributes:
        fps: Frames per second; NaN if unknown.
        seconds: (T,) time of each frame since the first, if the file states uneven ones.
        problem: Why a stated rate cannot be used, to follow the file's name; else empty.
        stamps: (T,) time of each frame in seconds since the acquisition began, if OME states it.
    """

    fps: float = math.nan
    seconds: np.ndarray | None = None
    problem: str = ""
    stamps: np.ndarray | None = None


class _UnknownUnitError(ValueError):
    """Holds a unit that is none of time, or is ambiguous."""


def parse_time_unit(unit: str) -> float:
    r"""Return the length of a unit in seconds, or raise `ValueError`. ImageJ's are free text.

    Examples:
        >>> [parse_time_unit(unit) for unit in ("µs", r"\u00B5sec", "Milliseconds", "days")]
        [1e-06, 1e-06, 0.001, 86400]
    """
    text = re.sub(r"\\u([0-9A-Fa-f]{4})", lambda escape: chr(int(escape[1], 16)), unit)
    text = re.sub(r"[\s._-]", "", unicodedata.normalize("NFKC", text))  # one of the two letters mu
    if len(text) == 2 and text[1] == "s" and text[0] in _LARGE_SI_EXPONENTS:
        return float(f"1e{_LARGE_SI_EXPONENTS[text[0]]}")
    text = text.lower()
    for spellings, seconds in _LONG_UNITS_SECONDS.items():
        if re.fullmatch(spellings, text):
            return seconds
    if match := re.fullmatch(r"(.*?)(?:s|secs?|seconds?)", text):
        if (exponent := _SI_EXPONENTS.get(_PREFIX_WORDS.get(match[1], match[1]))) is not None:
            return float(f"1e{exponent}")
    raise _UnknownUnitError(unit)


def read_timing(file: TiffFile, series: TiffPageSeries | None, count: int) -> Timing:
    """Read the times of the first `count` frames of a file, and of its `series` if it has one."""
    imagej = file.imagej_metadata or {}
    try:
        interval, seconds = _read_ome(file.ome_metadata)
        stamps = seconds[:count] if len(seconds) >= count else None
        if not interval and (frame_interval := float(imagej.get("finterval", 0))):
            interval = frame_interval * parse_time_unit(str(imagej.get("tunit") or "s"))
        if not interval and not len(seconds) and series and series.kind != "imagej":
            seconds = _read_series_seconds(series)
        # ImageJ's `fps` is the playback speed, so it is only a fallback for the frame interval.
        fps = 1 / interval if interval else float(imagej.get("fps", 0))
    except _UnknownUnitError as error:
        return Timing(problem=f"states its times in the unknown unit {short_repr(error.args[0])}")
    except ValueError:
        return Timing(problem="states times that are not numbers")
    if len(seconds) >= count and (timing := fit_timing(seconds[:count], interval)):
        return replace(timing, stamps=stamps)
    if interval and not 0 < fps < math.inf:
        return Timing(problem=f"states {interval:g} s between its frames")
    return Timing(fps if 0 < fps < math.inf else math.nan, stamps=stamps)


def fit_timing(seconds: np.ndarray, interval: float) -> Timing | None:
    """Return the timing of frames at the stated times (T,), or None unless these increase.

    Args:
        seconds: The times, from any origin.
        interval: Seconds between frames that the camera was set to; 0 or NaN if unknown.
    """
    seconds = seconds - seconds[:1]
    steps = np.diff(seconds)
    if not (len(steps) and np.isfinite(seconds).all() and (steps > 0).all()):
        return None
    # A camera that cannot keep up misses the interval that it was set to.
    if np.abs(seconds - interval * np.arange(len(seconds))).max() < interval / 2:
        return Timing(1 / interval)
    is_even = np.allclose(steps, steps[0], rtol=1e-6, atol=0)
    return Timing(1 / float(np.median(steps)), None if is_even else seconds)


def _read_ome(xml: str | None) -> tuple[float, np.ndarray]:
    """Return the first image's interval or 0, and the times (T,) of its planes, in seconds."""
    try:
        pixels = ElementTree.fromstring(xml).find(".//{*}Pixels") if xml else None
    except ElementTree.ParseError:  # tifffile ignores such metadata too
        pixels = None
    if pixels is None:
        return 0.0, np.zeros(0)

    def read_seconds(element: ElementTree.Element, name: str) -> float:
        value = float(element.get(name, 0))
        return value and value * parse_time_unit(element.get(f"{name}Unit", "s"))

    planes = {
        int(plane.get("TheT", 0)): read_seconds(plane, "DeltaT")  # codespell:ignore
        for plane in pixels.iterfind("{*}Plane[@DeltaT]")
    }
    return read_seconds(pixels, "TimeIncrement"), np.array([planes[t] for t in sorted(planes)])


def _read_series_seconds(series: TiffPageSeries) -> np.ndarray:
    """Return the times (T,) that tifffile has found in a microscope's own metadata, or none."""
    if "T" not in series.coords:
        return np.zeros(0)
    unit = series.coord_units.get("T", "ms" if series.kind in _MILLISECOND_KINDS else "s")
    return series.coords["T"].astype(np.float64) * parse_time_unit(unit)
