"""Check that all points of a query table belong to one video, channel and focal plane."""

import math
import re
from collections.abc import Collection, Iterable
from pathlib import PureWindowsPath

import numpy as np

from omni.errors import OmniError, short_repr
from omni.geometry.timeline import Timeline
from omni.io.tables.numbers import parse_number
from omni.io.tables.reading import Table
from omni.io.tracks.query_tables.columns import IMAGEJ, Column, Layout, Role

__all__ = ["check_single_plane", "check_single_video"]

_MOVIE = "mp4|m4v|mov|avi|mkv|webm|mts|mxf|mpe?g|wmv|h264|cine"
_STACK = "tiff?|czi|nd2|lif|lsm"
_STILL = "png|jpe?g|bmp|exr|dpx|webp|p[gp]m"
_FOOTAGE = re.compile(rf".+?\.({_MOVIE}|{_STACK}|{_STILL})(?=:|$)", re.IGNORECASE)
"""A file of footage, to which ImageJ's labels append the selection and the slice."""

_NUMBERED_STILL = re.compile(rf"(.*\D|)\d+\.({_STILL})", re.IGNORECASE)


def check_single_plane(table: Table, layout: Layout) -> None:
    """Raise `OmniError` if the points lie in several focal planes or channels."""
    for column in layout.select(Role.PLANE):
        cells = _list_distinct(table.columns[column.place])
        if len({cell if math.isnan(value := parse_number(cell)) else value for cell in cells}) > 1:
            raise OmniError(
                f"{table.path} has points in several focal planes or channels ({column.title} is "
                f"{_quote(cells)}), but the video has one: keep only its rows. If it shows them "
                f"all, as a projection does, set {column.title} to 0 in every row"
            )


def check_single_video(
    table: Table, layout: Layout, t: np.ndarray, timeline: Timeline | None, exempt: Collection[str]
) -> None:
    """Raise `OmniError` if a column names several videos, or other frames than the (N,) `t`.

    The columns with the `exempt` titles are not checked.
    """
    for column in layout.select(Role.VIDEO, Role.OTHER):
        cells = table.columns[column.place]
        is_label = layout.program == IMAGEJ and column.title == "label" and ":" in cells[0]
        is_file = _FOOTAGE.match(cells[0].strip())
        if column.title in exempt or not (column.role == Role.VIDEO or is_label or is_file):
            continue
        videos = _list_distinct(_name_video(cell, is_label) for cell in _list_distinct(cells))
        if not _names_frames(table, column, videos, t, timeline) and len(videos) > 1:
            raise OmniError(
                f"{table.path} has points of several videos ({column.title} is {_quote(videos)}): "
                "give each video its own table, as in the column queries of `omni batch`. If all "
                "points are of this video, delete that column"
            )


def _list_distinct(cells: Iterable[str]) -> list[str]:
    return list(filter(None, dict.fromkeys(map(str.strip, dict.fromkeys(cells)))))


def _quote(cells: list[str]) -> str:
    return ", ".join(map(short_repr, cells[:2])) + ", ..." * (len(cells) > 2)


def _name_video(cell: str, is_label: bool) -> str:
    if file := _FOOTAGE.match(cell):
        return file[0]
    return cell.partition(":")[0] if is_label else cell


def _names_frames(
    table: Table, column: Column, files: list[str], t: np.ndarray, timeline: Timeline | None
) -> bool:
    """Tell whether a column holds the image files of one sequence, one for each frame.

    Raises:
        OmniError: It names a processed image that is not that of the point's frame.
    """
    paths = {file: PureWindowsPath(file) for file in files}
    if len({path.parent for path in paths.values()}) != 1:
        return False
    cells = table.columns[column.place]
    indices = {} if timeline is None else dict(zip(timeline.names, timeline.times, strict=True))
    if all(path.name in indices for path in paths.values()):
        frames = {file: indices[path.name] for file, path in paths.items()}
        named = np.array([frames.get(cell.strip(), np.nan) for cell in cells])
        for row in np.flatnonzero(np.abs(named - t) >= 1)[:1]:
            raise table.error(
                row,
                f"{column.title} {short_repr(cells[row])} is the processed frame {named[row]:g}, "
                f"but the point's is {t[row]:g}: correct one of them, or delete that column",
            )
        return True
    stills = [_NUMBERED_STILL.fullmatch(file) for file in files]
    if len({still and still[1] for still in stills}) > 1 or not stills[0]:
        return False
    return len(set(zip(cells, t.tolist(), strict=True))) == len(set(cells)) == len(np.unique(t))
