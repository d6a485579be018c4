"""Recognize the units of length and time that tables and microscopes state."""

import re
import unicodedata

__all__ = ["FRAMES", "METERS", "PIXELS", "SECONDS", "is_unit", "parse_unit", "split_unit"]


def _spell(sizes: dict[str, float]) -> dict[str, float]:
    return {name: size for names, size in sizes.items() for name in names.split()}


PIXELS = "px"
FRAMES = "frames"

METERS = _spell(
    {
        "å angstrom": 1e-10,
        "nm nanometer": 1e-9,
        "μm um micron micrometer": 1e-6,
        "mm millimeter": 1e-3,
        "cm centimeter": 1e-2,
        "inch inches": 0.0254,
        "ft feet": 0.3048,
        "m meter": 1,
        "km kilometer": 1e3,
    }
)
"""Meters per unit of length."""

SECONDS = _spell(
    {
        "ns nsec nanosecond": 1e-9,
        "μs us μsec usec microsecond": 1e-6,
        "ms msec millisecond": 1e-3,
        "s sec second": 1,
        "min minute": 60,
        "h hr hour": 3600,
        "d day": 86400,
    }
)
"""Seconds per unit of time."""

_SYNONYMS = {"pixel": PIXELS, "pix": PIXELS, "pxl": PIXELS, "frame": FRAMES, "-": ""}

_BRACKETED = re.compile(r"(.*?) ?[(\[]([^()\[\]]*)[)\]]")
_SUFFIXED = re.compile(r"(.+?)(?:[ _]in)?[ _/,.]+([^ _/,.]+)")


def parse_unit(text: str) -> str:
    """Return `PIXELS`, `FRAMES`, a key of `METERS` or `SECONDS`, or else the text in lower case.

    >>> [parse_unit(text) for text in ("(Pixels)", "micrometres", "ms", "%")]
    ['px', 'micrometer', 'ms', '%']
    """
    # The micro sign becomes the Greek letter.
    name = unicodedata.normalize("NFKC", text).lower().strip(" ()[]").removeprefix("in ")
    name = name.replace("metre", "meter")
    for spelling in name, name.removesuffix("s"):
        unit = _SYNONYMS.get(spelling, spelling)
        if is_unit(unit) or not unit:
            return unit
    return name


def is_unit(unit: str) -> bool:
    """Tell whether `parse_unit` has recognized its result."""
    return unit in (PIXELS, FRAMES) or unit in METERS or unit in SECONDS


def split_unit(title: str) -> tuple[str, str]:
    """Split a column's title into its name and its unit, which may be empty.

    Any text in brackets is a unit, but a last word only if it is a known one.

    >>> [split_unit(title) for title in ("x [%]", "time_s", "y in mm", "x_left")]
    [('x', '%'), ('time', 's'), ('y', 'mm'), ('x_left', '')]
    """
    if parts := _BRACKETED.fullmatch(title):
        return parts[1], parse_unit(parts[2])
    if (parts := _SUFFIXED.fullmatch(title)) and is_unit(unit := parse_unit(parts[2])):
        return parts[1], unit
    return title, ""
