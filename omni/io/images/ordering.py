"""Put frames in order whose names hold a time that natural order gets wrong.

Such times are dates that end with the year, and decimal numbers of different lengths.
"""

import re
from datetime import date
from decimal import Decimal
from itertools import pairwise
from pathlib import Path
from statistics import median

from omni.errors import OmniError
from omni.io.images.numbering import frame_stem, natural_key

__all__ = ["order_by_time"]

_DATE = re.compile(
    r"(?<!\d)(?<!(?:19|20)\d\d[-_. ])"  # else it is the end of a date that starts with the year
    r"(?:(\d\d?)([-_. ])(\d\d?)\2|(\d\d)(\d\d))((?:19|20)\d\d)(?!\d)",
    re.ASCII,
)
"""A day and a month in either order, and then a year."""
_DECIMAL = re.compile(r"(?<!\d)(?<!\d\.)((?:(?<![0-9A-Za-z])-)?\d+\.\d+)(?!\.?\d)", re.ASCII)
"""A decimal number, or else a version and a frame number, as in `v2.1001`."""


def order_by_time(files: list[Path], path: Path) -> list[Path]:
    """Sort files by the dates or decimal numbers in their names, if they all have one.

    Args:
        files: Images in natural order.
        path: Folder or pattern that they came from, for the error message.

    Raises:
        OmniError: The names allow two orders.
    """
    orders = _order_dates(files) or _order_decimals(files)
    for first, second in zip(orders[0], orders[-1], strict=True):
        if first != second:
            raise OmniError(
                f"the names in {path} do not tell whether {first.name} or {second.name} comes "
                "first: number the frames, start dates with the year (2024-01-29), or give all "
                "times the same number of decimals"
            )
    return orders[0]


def _order_dates(files: list[Path]) -> list[list[Path]]:
    """List the orders with the day first and with the month first, where all dates then exist."""
    orders = []
    for is_day_first in True, False:
        try:
            keys = {file: natural_key(_put_year_first(file, is_day_first)) for file in files}
        except ValueError:
            continue
        orders.append(sorted(files, key=keys.__getitem__))
    return orders


def _put_year_first(file: Path, is_day_first: bool) -> Path:
    """Return a file's name with its date as YYYYMMDD, or raise `ValueError` if it has none."""
    match = _DATE.search(file.name)
    if match is None:
        raise ValueError(file.name)
    first, second = int(match[1] or match[4]), int(match[3] or match[5])
    month, day = (second, first) if is_day_first else (first, second)
    text = date(int(match[6]), month, day).strftime("%Y%m%d")
    return Path(file.name[: match.start()] + text + file.name[match.end() :])


def _order_decimals(files: list[Path]) -> list[list[Path]]:
    """List the plausible orders, with the digits after a point as a fraction or as a counter."""
    rows = {file: _DECIMAL.split(frame_stem(file)) for file in files}
    columns = list(zip(*rows.values(), strict=False))
    varying = [index for index, column in enumerate(columns) if len(set(column)) > 1]
    # The first part that changes decides the order, and odd parts are decimals.
    if len(set(map(len, rows.values()))) > 1 or not varying or varying[0] % 2 == 0:
        return [files]
    texts = columns[varying[0]]
    values = dict(zip(files, map(Decimal, texts), strict=True))
    ordered = sorted(files, key=values.__getitem__)
    if ordered == files:
        return [files]

    wholes, fractions = zip(*(text.split(".") for text in texts), strict=True)
    shortest = min(map(len, fractions))
    if len(set(map(len, fractions))) == 1:  # only the order of negative numbers differs
        return [ordered]
    if any(len(digits) > 1 and digits[-1] == "0" for digits in fractions):
        return [files]  # a fraction of free length does not end with 0
    steps = [after - before for before, after in pairwise(sorted(set(values.values())))]
    is_even = len(steps) > 1 and 2 * max(steps) < 3 * min(steps)
    if is_even or any(len(digits) > shortest and digits[0] == "0" for digits in fractions):
        return [ordered]  # a counter is padded only to its least length
    counts = [int(after) - int(before) for before, after in pairwise(fractions)]
    has_one_version = len(set(wholes)) == 1 and int(wholes[0]) != 0
    is_counter = (
        has_one_version or median(map(abs, counts)) <= 2 or len(set(counts)) == 1 < len(counts)
    )
    return [files] if is_counter else [files, ordered]
