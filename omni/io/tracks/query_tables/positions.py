"""Convert the positions of a query table to omni's pixels. Shapes: N queries."""

import logging
import re
from collections.abc import Callable
from typing import TYPE_CHECKING

import numpy as np

from omni.errors import OmniError, short_repr
from omni.geometry.coords import inside, rescale
from omni.io.tables.numbers import parse_numbers
from omni.io.tables.reading import Table
from omni.io.tables.units import METERS, PIXELS
from omni.io.tracks.query_tables.columns import IMAGEJ, Column, Layout, Role

if TYPE_CHECKING:
    from omni.io.calibration import Calibration

__all__ = ["choose_axis", "convert_positions"]

log = logging.getLogger(__name__)

_PRINT_UNITS = ("inch", "cm", "")
"""Units of the resolution that image editors write without knowing any scale."""

_IN_PIXELS = "If the positions are in pixels, name the columns X (px) and Y (px)"

_OTHER_CONVENTION = re.compile(r"\s*(true|yes|1|up|.*(bottom|lower|right|cent(er|re)).*)\s*", re.I)
"""A cell of a `Role.CONVENTION` column which says that the positions do not count as omni's."""


def choose_axis(table: Table, layout: Layout, role: Role) -> Column:
    """Return the column of x or y. One in pixels is preferred to a copy in another unit.

    Raises:
        OmniError: Several columns could be meant, and they differ.
    """
    columns = sorted(layout.select(role), key=lambda column: len(column.name))
    in_pixels = [column for column in columns if column.unit in ("", PIXELS)]
    first, *others = in_pixels or [next((c for c in columns if c.unit in METERS), columns[0])]
    for other in others:
        own, second = (parse_numbers(table.columns[c.place]) for c in (first, other))
        if other.title == first.title or (np.abs(own - second) > 1).any():
            raise OmniError(
                f"{table.path} has several columns {role.name.lower()}, {first.title} and "
                f"{other.title}: delete or rename the one that is not the position in pixels"
            )
    return next((column for column in in_pixels if column.unit), first)


def convert_positions(
    table: Table,
    layout: Layout,
    axes: tuple[Column, Column],
    xy: np.ndarray,
    size: tuple[int, int] | None,
    find_calibration: Callable[[], Calibration | None],
) -> np.ndarray:
    """Convert the (N, 2) values of the columns x and y to pixels of a video of `size` (H, W).

    Raises:
        OmniError: Their unit is unknown or ambiguous, or the size of a pixel in it is unknown.
    """
    program = layout.program
    unit = _find_unit(table, axes)
    as_pixels = xy.astype(np.float32) + np.float32(program.center)
    _check_conventions(table, layout)
    if unit == PIXELS:
        return as_pixels
    _check_transforms(table, layout)
    has_unit = bool(unit) or program.is_calibrated
    if (pixel_size := _read_pixel_size(table, layout, unit, has_unit)) is not None:
        return xy / pixel_size + program.center
    calibration = find_calibration() if has_unit else None
    if unit and (calibration is None or calibration.unit not in METERS):
        raise OmniError(
            f"{table.path} states positions in the unit {unit}, but the video has no such "
            f"calibration: add a column pixel_size with the size of a pixel in {unit}, or give "
            "the positions in pixels"
        )
    if calibration is None or size is None:
        return as_pixels

    scale = np.multiply(
        calibration.pixel_size, METERS[calibration.unit] / METERS[unit] if unit else 1
    )
    stored = xy / scale + program.center + (calibration.origin if program == IMAGEJ else 0)
    fits = inside(stored, calibration.size)
    if not unit and calibration.unit in _PRINT_UNITS and not fits.any():
        return as_pixels
    reading = f"{scale[0]:g} {unit or calibration.unit or 'units'} per pixel"
    if not unit:
        reading += f", because {program.name} measures in the unit of the image"
    for row in np.flatnonzero(~fits)[:1]:
        raise table.error(
            row,
            f"the point lies outside the frame with the video's calibration of {reading}. "
            f"{_IN_PIXELS}",
        )
    if not np.allclose(stored, as_pixels):
        log.info("reading %s with the video's calibration of %s", table.path.name, reading)
    return rescale(stored, calibration.size, size)


def _find_unit(table: Table, axes: tuple[Column, Column]) -> str:
    """Return the unit that x and y share, which is empty if neither states one."""
    x, y = (column.unit for column in axes)
    for unit in x, y:
        if unit not in ("", PIXELS, *METERS):
            raise OmniError(
                f"{table.path}: omni does not know {unit!r} as a unit of positions: give them in "
                "pixels, in the columns x and y"
            )
    if x and y and METERS.get(x) != METERS.get(y):
        raise OmniError(f"{table.path} states x in {x}, but y in {y}: give both in the same unit")
    return x or y


def _read_pixel_size(table: Table, layout: Layout, unit: str, has_unit: bool) -> np.ndarray | None:
    """Return the (N, 1) size of a pixel in the positions' unit, if a column states it."""
    for column in layout.select(Role.PIXEL_SIZE):
        sizes = table.read_numbers({column.title: column.place})
        for row in np.flatnonzero(sizes <= 0)[:1]:
            raise table.error(row, f"{column.title} is not positive: enter the size of a pixel")
        if not has_unit and (sizes != 1).any():
            raise _refuse_ambiguity(table, column)
        if unit and column.unit in METERS:
            return sizes * METERS[column.unit] / METERS[unit]
        return sizes
    return None


def _check_transforms(table: Table, layout: Layout) -> None:
    """Refuse a scale or an offset, of which no table says whether it has been applied."""
    for column in layout.select(Role.FACTOR, Role.OFFSET):
        values = parse_numbers(table.columns[column.place])
        if (values[np.isfinite(values)] != int(column.role == Role.FACTOR)).any():
            raise _refuse_ambiguity(table, column)


def _check_conventions(table: Table, layout: Layout) -> None:
    for column in layout.select(Role.CONVENTION):
        for cell in filter(_OTHER_CONVENTION.fullmatch, set(table.columns[column.place])):
            raise OmniError(
                f"{table.path} has {short_repr(cell)} in the column {column.title}: give positions "
                "in pixels from the top left corner, and delete that column"
            )


def _refuse_ambiguity(table: Table, column: Column) -> OmniError:
    return OmniError(
        f"{table.path}: omni cannot tell whether the column {column.title} applies to the points. "
        f"{_IN_PIXELS}. Otherwise, state their unit, as in x (mm), with the size of a pixel in a "
        "column pixel_size, and delete other scales and offsets"
    )
