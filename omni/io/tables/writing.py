"""Write CSV files whose text stays text in a spreadsheet."""

import csv
import json
import re
from collections.abc import Iterable, Mapping, Sequence
from pathlib import Path
from typing import Any

import numpy as np

from omni.io.tables.escaping import escape_text

__all__ = ["write_csv"]


def write_csv(
    path: Path,
    header: Sequence[Sequence[str]],
    blocks: Iterable[Sequence[np.ndarray]],
    metadata: Mapping[str, Any] | None = None,
    number_format: str = "",
) -> None:
    """Write a table in UTF-8, with every text escaped by `escape_text`.

    Args:
        path: Output file.
        header: Rows of column names.
        blocks: Consecutive parts of the table, each as columns (R,) of numbers or of text. NaN is
            an empty cell.
        metadata: Description of the table, which becomes a JSON comment in the first line.
        number_format: Format specification of floats, such as `.7g`. By default, they are exact.
    """
    with open(path, "w", newline="", encoding="utf-8") as file:
        if metadata is not None:
            file.write(f"# {_format_metadata(metadata)}\n")
        for row in header:
            csv.writer(file, quoting=_choose_quoting(row)).writerow(map(escape_text, row))
        for block in blocks:
            texts = {text for column in block if _is_text(column) for text in column.tolist()}
            cells = {text: escape_text(text) for text in texts}
            columns = [
                [cells[text] for text in column.tolist()]
                if _is_text(column)
                else _list_numbers(column, number_format)
                for column in block
            ]
            csv.writer(file, quoting=_choose_quoting(texts)).writerows(zip(*columns, strict=True))


def _is_text(column: np.ndarray) -> bool:
    return column.dtype.kind in "OU"


def _list_numbers(column: np.ndarray, number_format: str) -> list[Any]:
    """Return the cells of a numeric column (R,), with None for NaN and 0 or 1 for flags."""
    if column.dtype.kind != "f":
        return column.astype(np.int64).tolist()
    cells: np.ndarray = column.astype(object)
    if number_format:
        cells[:] = [format(value, number_format) for value in cells]
    cells[np.isnan(column)] = None
    return cells.tolist()


def _choose_quoting(texts: Iterable[str]) -> Any:
    """Quote all text if some has a semicolon or a tab, at which spreadsheets also split cells."""
    has_separator = any(";" in text or "\t" in text for text in texts)
    return csv.QUOTE_NONNUMERIC if has_separator else csv.QUOTE_MINIMAL


def _format_metadata(metadata: Mapping[str, Any]) -> str:
    """Format JSON in which no cell starts a formula when a spreadsheet splits the line."""
    text = json.dumps(dict(metadata))
    # Outside of strings, a space follows every comma.
    return re.sub(r"(?<=[,;])[=+@-]", lambda sign: f"\\u{ord(sign[0]):04x}", text)
