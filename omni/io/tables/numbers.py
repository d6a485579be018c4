"""Read numbers with decimal points, decimal commas and thousands separators."""

import math
import re
from collections.abc import Sequence

import numpy as np

__all__ = ["find_ambiguous_number", "parse_number", "parse_numbers"]

_GROUPED = re.compile(
    r"(?P<whole>[+-]?[1-9]\d{0,2}(?P<mark>[.,'’ \xa0\u202f])\d{3}(?:(?P=mark)\d{3})*)"
    r"(?:(?!(?P=mark))[.,](?P<fraction>\d+))?"
)
"""A number with thousands separators."""

_THOUSANDS_OR_DECIMALS = re.compile(r"\s*[+-]?([1-9]\d?)[.,]\d{3}\s*")

_MAX_THOUSANDS = 65
"""No frame is wider than 65,535 pixels, so `72,125` can only have a decimal comma."""


def parse_number(cell: str) -> float:
    """Return the number in a cell, or NaN. A lone comma or point is the decimal mark.

    >>> [parse_number(cell) for cell in ("7,5", "1.234,5", "1,234.5", "1e3", "7 px")]
    [7.5, 1234.5, 1234.5, 1000.0, nan]
    """
    try:
        return float(cell.replace(",", "."))
    except ValueError:
        if not (parts := _GROUPED.fullmatch(cell.strip())):
            return math.nan
        return float(f"{parts['whole'].replace(parts['mark'], '')}.{parts['fraction'] or 0}")


def parse_numbers(cells: Sequence[str]) -> np.ndarray:
    """Return `parse_number` of N cells as (N,) float64."""
    try:
        return np.fromiter(map(float, cells), float, len(cells))  # faster, and usually enough
    except ValueError:
        return np.fromiter(map(parse_number, cells), float, len(cells))


def find_ambiguous_number(cells: Sequence[str], expects_points: bool) -> int | None:
    """Find a number such as `1,234` whose mark the other numbers do not show to be decimal.

    Args:
        cells: All numbers of a table.
        expects_points: Whether a point is decimal unless some number has a decimal comma.

    Returns:
        The index of such a cell, or None.
    """
    text = "".join(cells)
    marks = [mark for mark in ",." if mark in text]
    decimal = {mark for mark in marks if any(_has_decimal(cell, mark) for cell in cells)}
    if expects_points and not decimal:
        decimal = {"."}
    for mark in marks:
        if decimal != {mark}:
            for index, cell in enumerate(cells):
                if mark in cell and _is_ambiguous(cell):
                    return index
    return None


def _is_ambiguous(cell: str) -> bool:
    parts = _THOUSANDS_OR_DECIMALS.fullmatch(cell)
    return parts is not None and int(parts[1]) <= _MAX_THOUSANDS


def _has_decimal(cell: str, mark: str) -> bool:
    """Tell whether a comma or point is certainly the decimal mark of a number."""
    if cell.count(mark) != 1:
        return False
    return cell.rfind(mark) == max(cell.rfind(","), cell.rfind(".")) and not _is_ambiguous(cell)
