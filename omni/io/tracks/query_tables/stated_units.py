"""Collect the units that a query table states in a row, in a column or in its title."""

import math
import re

from omni.errors import OmniError, short_repr
from omni.io.tables.numbers import parse_number
from omni.io.tables.reading import Table
from omni.io.tables.units import FRAMES, METERS, PIXELS, SECONDS, is_unit, parse_unit
from omni.io.tracks.query_tables.columns import Column, Layout, Role, describe_columns

__all__ = ["check_title", "extract_units"]

_MAX_TITLE_ROWS = 2
"""TrackMate repeats its header in long and in short words, above its units."""

_POSITIONS = Role.X, Role.Y
_TIMES = Role.INDEX, Role.CLOCK

_TITLE_UNIT = re.compile(
    r"\b(?:units?|coordinates?|positions?|times?|[xyt])(?: are| is)?(?: in |\s*[:=(\[]\s*)(\w+)\b"
    r"(?![)\]]?\s*[:=,;\t]\s*\d)",
    re.IGNORECASE,
)
"""A phrase such as `Units: mm` or `t in seconds`, but not `Exposure time (ms): 20`."""


def extract_units(table: Table) -> tuple[Table, list[str]]:
    """Return a table without its rows of titles and units, and the unit of each column.

    Raises:
        OmniError: A column has several units.
    """
    columns = describe_columns(table.header)
    measured = [column for column in columns if column.role in (*_POSITIONS, *_TIMES, Role.FRAME)]
    units = [column.unit for column in columns]
    count = 0
    for row in range(min(len(table.rows), _MAX_TITLE_ROWS + 1)):
        cells = {column: table.columns[column.place][row].strip().lower() for column in measured}
        if any(math.isfinite(parse_number(cell)) for cell in cells.values()):
            break
        if all(cell == c.role.name.lower() for c, cell in cells.items() if c.role in _POSITIONS):
            count += 1
            continue
        if any(is_unit(parse_unit(cell)) for cell in cells.values()):
            for column, cell in cells.items():
                _state_unit(table, units, column, parse_unit(cell))
            count += 1
        break
    table = table.skip_rows(count) if count else table
    for source in (column for column in columns if column.role == Role.UNIT):
        for unit in sorted(set(map(parse_unit, set(table.columns[source.place])))):
            for column in _find_subjects(source, unit, columns):
                _state_unit(table, units, column, unit)
    _check_other_units(table, columns, units)
    return table, units


def _check_other_units(table: Table, columns: list[Column], units: list[str]) -> None:
    """Refuse a column of units, whatever its title, that may be of x and y or of the time."""
    names = {column.name for column in columns if column.role == Role.OTHER}
    for source in columns if table.rows else ():
        subject = re.sub(r"[\s_.-]*units?$", "", source.name)
        if source.role != Role.OTHER or source.name == "name" or subject in names - {source.name}:
            continue  # such as radius_unit beside radius
        cells = table.columns[source.place]
        unit = parse_unit(cells[0])
        # Many other words are spelled like a unit of time, and like one of a single letter.
        is_named = subject != source.name
        is_length = unit in METERS and (is_named or len(unit) > 1)
        roles = _POSITIONS if is_length else _TIMES if is_named and unit in SECONDS else ()
        bare = [c for c in columns if c.role in roles and not units[c.place]]
        if bare and all(is_unit(parse_unit(cell)) for cell in set(cells) if cell.strip()):
            name, default = bare[0].name, PIXELS if is_length else FRAMES
            raise OmniError(
                f"{table.path} has the unit {unit} in its column {source.title}: state the units "
                f"in the header, as in {name} ({unit}) or {name} ({default})"
            )


def _find_subjects(source: Column, unit: str, columns: list[Column]) -> list[Column]:
    """List the columns without a unit in their title to which a column of units refers."""
    roles = _TIMES if source.name.startswith("t") else _POSITIONS
    if source.name.startswith("unit") and parse_number(unit).is_integer():
        return []  # the number of a device or of a neuron
    return [column for column in columns if column.role in roles and not column.unit]


def _state_unit(table: Table, units: list[str], column: Column, unit: str) -> None:
    known = units[column.place]
    sizes = METERS | SECONDS
    is_same = known == unit or (
        (known in METERS) == (unit in METERS) and sizes.get(known, 0) == sizes.get(unit)
    )
    if known and unit and not is_same:
        raise OmniError(
            f"{table.path} states the units {short_repr(known)} and {short_repr(unit)} for "
            f"{column.name}: give all its values in one unit"
        )
    units[column.place] = known or unit


def check_title(table: Table, layout: Layout, axes: tuple[Column, Column]) -> None:
    """Refuse a unit in the text above the header, which does not say for certain what it is of."""
    for word in _TITLE_UNIT.findall(table.preamble):
        unit = parse_unit(word)
        if unit in SECONDS and layout.time.role == Role.INDEX and not layout.time.unit:
            name, default = layout.time.name, FRAMES
        elif unit in METERS and not any(column.unit for column in axes):
            name, default = axes[0].name, PIXELS
        else:
            continue
        raise OmniError(
            f"{table.path} mentions the unit {word} above its header: state the units in the "
            f"header, as in {name} ({word}) or {name} ({default})"
        )
