"""Read text tables as spreadsheets, NumPy and text editors save them. All files are untrusted.

Rows are numbered like the lines of the file, from 1.
"""

import csv
import io
import re
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass, replace
from itertools import chain, islice
from pathlib import Path
from typing import Self

import numpy as np

from omni.errors import OmniError, short_repr
from omni.io.tables.escaping import unescape_text
from omni.io.tables.numbers import find_ambiguous_number, parse_numbers
from omni.runtime.limits import (
    MAX_HEADER_CHARACTERS,
    MAX_TABLE_BYTES,
    MAX_TABLE_CELLS,
    MAX_TABLE_ROWS,
)
from omni.runtime.text import read_text

__all__ = ["Table", "read_table"]

_SEPARATORS = ",;\t "

_MISSING = ("", "nan", "na", "n/a", "#n/a")
"""Cells that stand for no value, in lower case."""

_MIN_NUMBERS_OF_DATA = 3
"""A row with this many numbers is data, not a title."""


@dataclass(frozen=True)
class Table:
    """The cells of a table with C columns and R rows of data.

    Attributes:
        path: File, for error messages.
        separator: Character between the cells.
        preamble: Titles and comments above the header.
        header: C column names in lower case, without the spaces around them. A name of spaces
            alone, as ImageJ writes it, is one space.
        columns: C lists of R cells, as they are in the file.
        rows: Number of each row in the file.
    """

    path: Path
    separator: str
    preamble: str
    header: list[str]
    columns: list[list[str]]
    rows: list[int]

    def find_column(self, name: str) -> int:
        """Return the index of a column of the header; raise `OmniError` if it is repeated."""
        if self.header.count(name) > 1:
            raise OmniError(f"{self.path} has several columns {name}: rename all but one")
        return self.header.index(name)

    def skip_rows(self, count: int) -> Self:
        """Return the table without its first rows."""
        columns = [column[count:] for column in self.columns]
        return replace(self, columns=columns, rows=self.rows[count:])

    def read_texts(self, column: int) -> list[str]:
        """Return the R texts of a column, as they were before omni wrote them."""
        return list(map(unescape_text, self.columns[column]))

    def read_numbers(self, columns: dict[str, int], optional: bool = False) -> np.ndarray:
        """Return K columns as (R, K) float64 numbers that are finite in single precision.

        Args:
            columns: Index of each column, by its name in error messages.
            optional: Whether values may be missing. They are then NaN.

        Raises:
            OmniError: A cell is not a number, or could be either of two.
        """
        names = list(columns)
        by_row = zip(*(self.columns[column] for column in columns.values()), strict=True)
        cells = list(chain.from_iterable(by_row))

        def refuse(index: int, problem: str) -> OmniError:
            row, column = divmod(index, len(names))
            return self.error(row, f"{names[column]} {problem}")

        values = parse_numbers(cells)
        for index in np.flatnonzero(~(np.abs(values) <= np.finfo(np.float32).max)):
            cell = cells[index].strip()
            if not (optional and cell.lower() in _MISSING):
                line = self.separator.join(column[index // len(names)] for column in self.columns)
                found = (
                    f"{short_repr(cell)}, not a finite number"
                    if cell
                    else f"empty in {short_repr(line.rstrip(self.separator))}"
                )
                raise refuse(int(index), f"is {found}: enter a number, or delete the row")
        # Spreadsheets separate with semicolons where the comma is the decimal mark.
        ambiguous = find_ambiguous_number(cells, expects_points=self.separator != ";")
        if ambiguous is not None:
            cell = cells[ambiguous].strip()
            raise refuse(
                ambiguous,
                f"is {cell!r}, which may have a thousands separator or three decimals: write "
                f"{re.sub('[.,]', '', cell)} or {cell}0",
            )
        return values.reshape(-1, len(names))

    def error(self, index: int, problem: str) -> OmniError:
        """Return the error for a problem in the row of data with the given index."""
        return _row_error(self.path, self.rows[index], problem)


def read_table(
    path: Path,
    is_header: Callable[[list[str]], bool],
    expected: str,
    is_comment: Callable[[list[str], list[str]], bool] = lambda header, cells: False,
    advice: str = "",
) -> Table:
    """Read the rows below a table's header, except for empty ones. Short rows get empty cells.

    Args:
        path: Text file with commas, semicolons, tabs or spaces between the cells.
        is_header: Tells whether column names, in the form of `Table.header`, are the header.
        expected: Description of the header for error messages, such as `the columns a and b`.
        is_comment: Given the header, tells whether cells that start with `#` are a comment.
        advice: Sentence that ends the message about a missing header.

    Returns:
        The table. That of an empty file has no columns.

    Raises:
        OmniError: The file is unreadable or too large, has no header, or has a malformed row.
    """
    text = read_text(path, MAX_TABLE_BYTES)
    if not text or text.isspace():
        return Table(path, ",", "", [], [], [])
    num_rows = text.count("\n") + text.count("\r") - text.count("\r\n")
    _check_size(path, num_rows, MAX_TABLE_ROWS, "rows")
    top = _split_lines(text[: MAX_HEADER_CHARACTERS + 1])
    if len(text) > MAX_HEADER_CHARACTERS:
        top.pop()  # it may be cut short
    start, separator, header = _find_header(path, top, is_header, expected, advice)
    width = len(header)
    num_separators = text.count(separator)
    if separator == " " and num_separators > MAX_TABLE_CELLS:  # a run of spaces is one separator
        num_separators = re.subn(" +", "", text, count=MAX_TABLE_CELLS + 1)[1]
    _check_size(path, max(num_rows * width, num_separators), MAX_TABLE_CELLS, "cells")

    # One flat list is several times faster than a list per row, which the garbage collector visits.
    flat: list[str] = []
    rows = []
    for row, cells in _iter_rows(path, _split_lines(text), start + 1, separator):
        if cells[0].startswith("#") and is_comment(header, cells):
            continue
        if len(cells) != width or not header[-1]:
            _check_surplus(path, row, cells, header, separator)
            cells = cells[:width] + [""] * (width - len(cells))
        flat += cells
        rows.append(row)
    columns = [flat[column::width] for column in range(width)]
    return Table(path, separator, "".join(top[:start]), header, columns, rows)


def _row_error(path: Path, row: int, problem: str) -> OmniError:
    return OmniError(f"{path}, row {row}: {problem}")


def _check_size(path: Path, count: int, limit: int, unit: str) -> None:
    if count > limit:
        raise OmniError(f"{path} exceeds the limit of {limit:,} {unit}: split the table")


def _split_lines(text: str) -> list[str]:
    """Split at the line ends of any system; `str.splitlines` would also split inside of names."""
    return io.StringIO(text, newline="").readlines()


def _split_cells(line: str, separator: str) -> list[str]:
    return next(csv.reader([line], delimiter=separator, skipinitialspace=True))


def _split_header(line: str, separator: str) -> list[str]:
    """Return the column names in a line, without the `#` that NumPy puts before them."""
    line = line.rstrip("\r\n")
    cells = _split_cells(re.sub(r'^\s*("?)#+ *(?=[\w"])', r"\1", line), separator)
    if separator != " " and line.startswith(f" {separator}"):
        cells[0] = " "
    return [cell.strip().lower() or cell[:1] for cell in cells]


def _count_numbers(cells: Sequence[str]) -> int:
    return int(np.isfinite(parse_numbers(cells)).sum())


def _find_header(
    path: Path, lines: list[str], is_header: Callable[[list[str]], bool], expected: str, advice: str
) -> tuple[int, str, list[str]]:
    """Return the index of the header among the first lines, the separator and the column names."""
    stated = re.match(r'"?sep=([^\w"\r\n])', lines[0], re.IGNORECASE) if lines else None
    separators = stated[1] + _SEPARATORS if stated else _SEPARATORS
    found = None
    for index, line in enumerate(lines):
        splits = ((separator, _split_header(line, separator)) for separator in separators)
        if split := next((split for split in splits if is_header(split[1])), None):
            if not _is_marked(line):
                found = index, *split
                break
            # A comment may only describe the header that follows. NumPy repeats it when appending.
            if found is None or found[1:] != split:
                found = index, *split
    if found is None:
        problem = f"{path} needs a header with {expected}; {_describe_header(lines)}"
        raise OmniError(f"{problem}. {advice}" if advice else problem)
    start, separator, header = found
    if _is_marked(lines[start]):
        # NumPy writes the header as it is given, whatever separates the numbers.
        row = next((line for line in lines[start:] if line.strip() and not _is_marked(line)), "")
        if separator not in row.strip() or separator == " ":
            fitting = (s for s in separators if len(_split_cells(row.strip(), s)) == len(header))
            separator = next(fitting, separator)
    for index, line in enumerate(lines[:start]):
        is_data = _count_numbers(_split_cells(line, separator)) >= _MIN_NUMBERS_OF_DATA
        if is_data and not line.startswith("# "):
            problem = f"there are values above the header in row {start + 1}: move them below it"
            raise _row_error(path, index + 1, problem)
    return start, separator, header


def _is_marked(line: str) -> bool:
    return line.lstrip().startswith("#")


def _describe_header(lines: list[str]) -> str:
    """Quote the line that was most likely meant as the header: the first with the most cells."""
    rows = [(k + 1, line.strip()) for k, line in enumerate(lines) if line.strip()]
    rows = [row for row in rows if not row[1].startswith("# {")] or rows  # omni's metadata
    if not rows:
        return f"its first {MAX_HEADER_CHARACTERS:,} characters have none"
    row, line = max(rows[:10], key=lambda row: max(map(row[1].count, ",;\t")))
    return f"row {row} is {line[:100]!r}"


def _iter_rows(
    path: Path, lines: list[str], start: int, separator: str
) -> Iterator[tuple[int, list[str]]]:
    """Yield the number and the cells of each row that is not empty, from the line index `start`."""
    reader = csv.reader(islice(lines, start, None), delimiter=separator, skipinitialspace=True)
    row = start + 1
    try:
        for cells in reader:
            last = start + reader.line_num
            if last > row:
                # A stray quote would swallow the next rows. Other rows may be sloppy: `"a" , 1`.
                quoted = lines[row - 1 : last]
                next(csv.reader(quoted, reader.dialect, strict=True))
            if cells and (cells[0].strip() or "".join(cells).strip()):
                yield row, cells
            row = last + 1
    except csv.Error as error:
        problem = f"a quote is not closed, or a cell is too long ({error}): correct that cell"
        raise _row_error(path, row, problem) from None


def _check_surplus(
    path: Path, row: int, cells: list[str], header: list[str], separator: str
) -> None:
    """Refuse cells that suggest that a value was split, which shifts all values after it.

    A spreadsheet extends the header with empty names over a column of notes, which is harmless.
    """
    num_named = len(header)
    while not header[num_named - 1]:
        num_named -= 1
    unnamed = cells[num_named : len(header)]
    is_split = separator == "," and any(unnamed) and _count_numbers(unnamed)
    if is_split or "".join(cells[len(header) :]).strip():
        remedy = "use decimal points, and " if separator == "," else ""
        raise _row_error(
            path,
            row,
            f"there are more cells than the {num_named} columns of the header: name every column, "
            f"{remedy}quote text that contains {separator!r}",
        )
