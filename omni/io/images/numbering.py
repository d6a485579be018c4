"""Parse and format the frame numbers in the file names of image sequences.

Names sort naturally: `2` comes before `10`, `frame_-004` is frame -4, and a name such as
`1305031102.05` is a single decimal number. If names contain several numbers, the frame number is
the one that changes from file to file.
"""

import logging
import re
from collections import Counter
from collections.abc import Iterable, Sequence
from decimal import Decimal
from itertools import pairwise
from pathlib import Path

__all__ = [
    "compile_pattern",
    "format_frame_path",
    "frame_stem",
    "infer_pattern",
    "list_sequence_files",
    "natural_key",
    "parse_frame_numbers",
    "split_by_labels",
    "warn_about_leftovers",
]

_NUMBER = re.compile(r"((?<![0-9A-Za-z])-\d+|\d+)", re.ASCII)
"""An integer. A minus after a letter or a digit is a hyphen, and not part of the number."""
_DECIMAL = re.compile(r"-?\d+\.\d+", re.ASCII)
"""A number with a decimal point."""
_TIMESTAMP = re.compile(
    r"(?<!\d)(?:19|20)\d\d([-_.]?)(?:0[1-9]|1[0-2])\1(?:0[1-9]|[12]\d|3[01])"  # date
    r"(?:[-_.T ]?(?:[01]\d|2[0-3])(?:[-_.:]?[0-5]\d){1,2}(?:\d{3})?)?(?!\d)",  # time, to a ms
    re.ASCII,
)
"""A date with an optional time of day, whose digits are not frame numbers."""
_LABEL = re.compile(
    r"(?:(?<![A-Za-z])(?i:c|ch|chan|channel|w|z|slice|well|pos|position|xy|site|field|fov|tile"
    r"|scene|series|cam|camera|view)[-_ ]?|(?<![A-Za-z0-9])[A-Hs])\Z"
)
"""Text before a number that counts channels, slices, positions, wells (`B02`) or cameras."""
_MAX_FRAME_NUMBER = (1 << 31) - 1
"""Largest magnitude of a number that can be a frame number."""
_PLACEHOLDER = r"(?:#+|%0?\d*d)(?!.*(?:#|%0?\d*d))"
"""The last placeholder, which alone stands for the frame number, as in `take#1.####.png`."""
_WILDCARD = re.compile(rf"({_PLACEHOLDER}|\*|\?)")
"""Any variable part of a file name pattern."""


def _tokenize(stem: str) -> list[str | int | Decimal]:
    """Split a name into alternating text and numbers, with (possibly empty) text at both ends."""
    if _DECIMAL.fullmatch(stem):
        return ["", Decimal(stem), ""]
    parts = _NUMBER.split(stem)
    return [int(part) if index % 2 else part.lower() for index, part in enumerate(parts)]


def frame_stem(path: Path) -> str:
    """Return the name of a frame's file without its extension, unless that is a number.

    Examples:
        >>> frame_stem(Path("cam1.10001.tif")), frame_stem(Path("cam1.10001"))
        ('cam1.10001', 'cam1.10001')
    """
    return path.name if path.suffix[1:].isdecimal() else path.stem


def natural_key(path: Path) -> tuple[list, str]:
    """Return a sort key that compares the numbers in file names numerically.

    Examples:
        >>> [p.name for p in sorted([Path("f10.png"), Path("f2.png")], key=natural_key)]
        ['f2.png', 'f10.png']
    """
    return _tokenize(frame_stem(path)), path.name


def infer_pattern(path: Path) -> str:
    """Return the pattern of the sequence that a file belongs to, for `list_sequence_files`.

    Examples:
        >>> infer_pattern(Path("shot_010.1001.exr"))
        'shot_010.####.exr'
    """
    matches = list(_NUMBER.finditer(frame_stem(path)))
    if not matches:
        return path.name
    start, end = matches[-1].span()
    return path.name[:start] + "#" * (end - start) + path.name[end:]


def split_by_labels(files: Sequence[Path]) -> Counter[str]:
    """Count the files of each channel, position or camera, by a pattern that selects them.

    Examples:
        >>> split_by_labels([Path(f"t{t}_c{c}.tif") for t in range(3) for c in (1, 2)])
        Counter({'t#_c1.tif': 3, 't#_c2.tif': 3})
    """
    rows = [_NUMBER.split(frame_stem(file)) for file in files]
    if len({tuple(row[::2]) for row in rows}) > 1:
        return Counter()
    wildcards = {
        index: "#" * min(len(row[index].lstrip("-")) for row in rows)
        for index in range(1, len(rows[0]), 2)
        if not _LABEL.search("".join(rows[0][:index])) and len({row[index] for row in rows}) > 1
    }
    wildcards |= dict.fromkeys(list(wildcards)[:-1], "*")  # only one stands for the frame number
    suffix = files[0].name.removeprefix(frame_stem(files[0]))
    return Counter(
        "".join(wildcards.get(index, part) for index, part in enumerate(row)) + suffix
        for row in rows
    )


def parse_frame_numbers(stems: Sequence[str]) -> list[int] | None:
    """Extract the frame number from each of a naturally sorted list of file stems.

    The frame number is the last number that strictly increases from name to name. If none does, as
    with several files per frame, the one with the most digits is used. Dates and times are ignored.

    Returns:
        One number per stem, or None if the names have no consistent 32-bit frame number.

    Examples:
        >>> parse_frame_numbers(["2024-05-01_f7", "2024-05-01_f8"])
        [7, 8]
    """
    rows = [_tokenize(_TIMESTAMP.sub("", stem))[1::2] for stem in stems]
    if len({len(row) for row in rows}) != 1 or not rows[0]:
        return None
    if not all(isinstance(n, int) and abs(n) <= _MAX_FRAME_NUMBER for row in rows for n in row):
        return None
    columns: list[list] = list(map(list, zip(*rows, strict=True)))
    if len(stems) > 1:
        for column in reversed(columns):
            if all(before < after for before, after in pairwise(column)):
                return column
    digits = [len(text.lstrip("-")) for text in _NUMBER.findall(_TIMESTAMP.sub("", stems[0]))]
    longest = columns[max(range(len(columns)), key=lambda index: (digits[index], index))]
    return longest if longest == sorted(longest) else None


def format_frame_path(pattern: Path, number: float) -> Path:
    """Insert a frame number into a pattern. A path without a placeholder is returned unchanged.

    Examples:
        >>> format_frame_path(Path("plate.####.exr"), 12).name
        'plate.0012.exr'
    """

    def format_number(part: re.Match) -> str:
        width = len(part[0]) if part[0][0] == "#" else int(part[0][1:-1] or 1)
        return f"{round(number):0{width}d}"

    name = re.sub(_PLACEHOLDER, format_number, pattern.name)
    return pattern.with_name(name)


def list_sequence_files(pattern: Path) -> list[Path]:
    """List the files that match `plate.####.exr`, `plate.%04d.exr` or `plate.*.exr`, in order.

    `####` and `%04d` match four or more digits. A name without a wildcard matches only itself.
    """
    regex = compile_pattern(pattern.name)
    if not pattern.parent.is_dir():
        return []
    # Only regular files: opening a pipe would wait forever.
    files = [file for file in pattern.parent.iterdir() if regex.fullmatch(file.name)]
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

    def translate_wildcard(part: str) -> str:
        if part == "*":
            return ".*"
        if part == "?":
            return "."
        digits = len(part) if part[0] == "#" else int(part[1:-1] or 1)
        return rf"(?:-?\d{{{digits},}})"

    parts = _WILDCARD.split(name)
    text = "".join(
        translate_wildcard(p) if index % 2 else re.escape(p) for index, p in enumerate(parts)
    )
    return re.compile(text, re.ASCII)
