"""Frame numbers in file names: one rule for frames and for masks.

Numbers are read as people write them: `2` comes before `10`, `frame_-004` is frame -4, and a name
that is nothing but `1305031102.05` is one decimal number. Where a name holds several numbers, the
frame's is the one that tells the files apart.
"""

import logging
import re
from collections.abc import Iterable, Sequence
from decimal import Decimal
from itertools import pairwise
from pathlib import Path

__all__ = [
    "warn_about_leftovers",
    "compile_pattern",
    "parse_frame_numbers",
    "natural_key",
    "format_frame_path",
    "infer_pattern",
    "list_sequence_files",
    "replace_numbers",
]

# A minus belongs to the number only where it cannot be a hyphen: not after a letter or a digit.
_NUMBER = re.compile(r"((?<![0-9A-Za-z])-\d+|\d+)", re.ASCII)
_DECIMAL = re.compile(r"-?\d+\.\d+", re.ASCII)
_MOMENT = re.compile(
    r"(?<!\d)(?:19|20)\d\d([-_.]?)(?:0[1-9]|1[0-2])\1(?:0[1-9]|[12]\d|3[01])"  # date
    r"(?:[-_.T ]?(?:[01]\d|2[0-3])(?:[-_.:]?[0-5]\d){1,2}(?:\d{3})?)?(?!\d)",  # time, to a ms
    re.ASCII,
)
_LARGEST = (1 << 31) - 1
_WILDCARD = re.compile(r"(#+|%0?\d*d|\*|\?)")


def _tokens(stem: str) -> list[str | int | Decimal]:
    """Text and numbers in turn, text first and last (maybe empty)."""
    if _DECIMAL.fullmatch(stem):
        return ["", Decimal(stem), ""]
    parts = _NUMBER.split(stem)
    return [int(part) if index % 2 else part.lower() for index, part in enumerate(parts)]


def natural_key(path: Path) -> tuple[list, str]:
    """Key that sorts files by the numbers in their names.

    >>> [p.name for p in sorted([Path("f10.png"), Path("f2.png")], key=natural_key)]
    ['f2.png', 'f10.png']
    """
    return _tokens(path.stem), path.name


def replace_numbers(path: Path) -> str:
    """The name without its extension, its numbers replaced by #.

    >>> template_of(Path("shot_010.1001.exr"))
    'shot_#.#'
    """
    return "#".join(map(str, _tokens(path.stem)[::2]))


def infer_pattern(path: Path) -> str:
    """Pattern that `list_sequence_files` takes for the sequence that a file belongs to.

    >>> pattern_of(Path("shot_010.1001.exr"))
    'shot_010.####.exr'
    """
    found = list(_NUMBER.finditer(path.stem))
    if not found:
        return path.name
    start, end = found[-1].span()
    return path.stem[:start] + "#" * (end - start) + path.stem[end:] + path.suffix


def parse_frame_numbers(stems: Sequence[str]) -> list[int] | None:
    """The frame number in each of some names, which are in natural order; None without.

    It is the last one that counts up from name to name; dates and times of day do not count, nor
    what no program takes for a frame, such as nanoseconds. Where several files belong to a frame,
    it is the one of most digits.

    >>> frame_numbers(["2024-05-01_f7", "2024-05-01_f8"])
    [7, 8]
    """
    rows = [_tokens(_MOMENT.sub("", stem))[1::2] for stem in stems]
    if len({len(row) for row in rows}) != 1 or not rows[0]:
        return None
    columns = [
        [number for number in column if isinstance(number, int) and abs(number) <= _LARGEST]
        for column in zip(*rows, strict=True)
    ]
    if any(len(column) < len(stems) for column in columns):
        return None
    if len(stems) > 1:
        for column in reversed(columns):
            if all(before < after for before, after in pairwise(column)):
                return column
    digits = [len(text.lstrip("-")) for text in _NUMBER.findall(_MOMENT.sub("", stems[0]))]
    longest = columns[max(range(len(columns)), key=lambda index: (digits[index], index))]
    return longest if longest == sorted(longest) else None


def format_frame_path(pattern: Path, number: float) -> Path:
    """The file of a frame in a pattern such as `plate.####.exr`; the pattern itself without one.

    >>> numbered_name(Path("plate.####.exr"), 12).name
    'plate.0012.exr'
    """

    def digits(part: re.Match) -> str:
        count = len(part[0]) if part[0][0] == "#" else int(part[0][1:-1] or 1)
        return f"{round(number):0{count}d}"

    name = re.sub(r"#+|%0?\d*d", digits, pattern.name, count=1)
    return pattern.with_name(name)


def list_sequence_files(pattern: Path) -> list[Path]:
    """Regular files whose names fit `plate.####.exr`, `plate.%04d.exr` or `plate.*.exr`.

    As many # as digits, or more digits; `%d` any number of them. A name without such a part fits
    itself.
    """
    fits = compile_pattern(pattern.name)
    if not pattern.parent.is_dir():
        return []
    # Only regular files: opening a pipe would wait forever.
    files = [file for file in pattern.parent.iterdir() if fits.fullmatch(file.name)]
    return sorted((file for file in files if file.is_file()), key=natural_key)


def warn_about_leftovers(pattern: Path, numbers: Iterable[float]) -> None:
    """Warn if files other than the written frame `numbers` match an output pattern."""
    written = {format_frame_path(pattern, number) for number in numbers}
    if leftovers := [file.name for file in list_sequence_files(pattern) if file not in written]:
        logging.getLogger(__name__).warning(
            "%s also matches %d older file(s), starting with %s: remove them, or they will be "
            "read as part of the sequence",
            pattern,
            len(leftovers),
            leftovers[0],
        )


def compile_pattern(name: str) -> re.Pattern[str]:
    """Translate a file name pattern, as in `list_sequence_files`, to a regular expression."""

    def translated(part: str) -> str:
        if part == "*":
            return ".*"
        if part == "?":
            return "."
        digits = len(part) if part[0] == "#" else int(part[1:-1] or 1)
        return rf"(?:-?\d{{{digits},}})"

    parts = _WILDCARD.split(name)
    text = "".join(translated(p) if index % 2 else re.escape(p) for index, p in enumerate(parts))
    return re.compile(text, re.ASCII)
