"""Draw dense tracks, so that every pixel keeps the color of its origin.

The pixels form a mesh whose cells are filled, so a surface that grows gets no holes. What none of
them covers, because it was hidden or outside the frame at the start, stays gray.

Shapes: R x C drawn pixels of the query frame, T frames, h x w image size.
"""

import math
from collections.abc import Iterable, Iterator
from pathlib import Path
from typing import NamedTuple

import cv2
import numpy as np

from omni.geometry.coords import rescale, resize_frame
from omni.runtime.archives import stream_rows
from omni.runtime.kernels import kernel
from omni.runtime.memory import release_pages
from omni.runtime.spooling import FrameSpool

__all__ = ["draw_dense_tracks"]

MAX_MESH_SIDE = 360
"""Number of pixels along the short side beyond which only every second, third, ... is drawn."""

SIDE_RANGE_PX = 480, 720
"""Limits of the short side of the images."""

MAX_LONG_SIDE_PX = 3840
"""Limit of their long side, which video encoders set."""

MAX_STRETCH = 4.0
"""Size of a cell, relative to the usual one, beyond which the mesh has torn at an outline."""

NUM_CHECKERS = 18
"""Number of squares along the short side, which show the motion within a surface."""

BLOCK_POSITIONS = 2**21
"""Number of positions that are read at once."""


class _Mesh(NamedTuple):
    """The drawn pixels: their ascending rows (R, C) in the file or -1, and origins (R, C, 2)."""

    rows: np.ndarray
    origins: np.ndarray
    spacing: float


def draw_dense_tracks(
    frames: Iterable[np.ndarray], path: Path, size: tuple[int, int], num_frames: int
) -> Iterator[np.ndarray]:
    """Yield uint8 RGB images of the pixels of the first query frame, with bounded memory.

    Args:
        frames: The T uint8 RGB frames.
        path: `.npz` file of dense tracks in all frames, which may be compressed.
        size: (H, W) of the video.
        num_frames: T.

    Raises:
        OmniError: The file is unreadable, or the temporary folder is full.
    """
    mesh = _read_mesh(path, size)
    zoom = min(np.clip(min(size), *SIDE_RANGE_PX) / min(size), MAX_LONG_SIDE_PX / max(size))
    image_size = max(1, round(zoom * size[0])), max(1, round(zoom * size[1]))
    colors = _color_origins(mesh.origins, size)
    spacing = mesh.spacing * image_size[0] / size[0]
    by_mesh_row = _spool_positions(path, mesh.rows, num_frames)
    for t, frame in enumerate(frames):
        xy = rescale(np.array(by_mesh_row[:, t]), size, image_size)
        release_pages([by_mesh_row])
        layer = np.full((*image_size, 3), 130, np.uint8)
        _fill_cells(layer, xy, colors, spacing, MAX_STRETCH * max(spacing, _measure_spacing(xy)))
        gray = cv2.cvtColor(resize_frame(frame, image_size), cv2.COLOR_RGB2GRAY)
        shading = cv2.convertScaleAbs(gray, alpha=0.7, beta=95)
        yield cv2.multiply(layer, cv2.cvtColor(shading, cv2.COLOR_GRAY2RGB), scale=1 / 255)


def _read_mesh(path: Path, size: tuple[int, int]) -> _Mesh:
    """Arrange the queries of the first query frame, which come first in the file."""
    blocks: list[np.ndarray] = []
    for block in stream_rows(path, "query_points", BLOCK_POSITIONS):
        frame = (blocks[0] if blocks else block)[0, 0]
        blocks.append(block[block[:, 0] == frame])
        if len(blocks[-1]) < len(block):
            break
    yx = np.concatenate(blocks)[:, 1:]

    gaps = np.concatenate([np.diff(np.unique(values)) for values in yx.T])
    stride = float(gaps.min()) if len(gaps) else 1.0
    step = math.ceil(min(size) / stride / MAX_MESH_SIDE)
    corner = yx.min(0)
    cells, remainder = np.divmod(np.rint((yx - corner) / stride).astype(np.int32), step)
    drawn = np.flatnonzero(~remainder.any(1))
    rows = np.full(cells.max(0) + 1, -1)
    rows[*cells[drawn].T] = drawn
    return _Mesh(rows, yx[rows, ::-1], step * stride)


def _spool_positions(path: Path, rows: np.ndarray, num_frames: int) -> np.ndarray:
    """Return a memory map (R, T, C, 2) of the positions of a mesh, which are NaN unless visible."""
    spool = FrameSpool((len(rows), num_frames, rows.shape[1], 2), np.dtype(np.float32))
    count = max(1, BLOCK_POSITIONS // num_frames)
    blocks = zip(
        stream_rows(path, "tracks", count), stream_rows(path, "visible", count), strict=True
    )
    xy, visible = next(blocks)
    current = 0
    for index, mesh_row in enumerate(rows):
        positions = np.full((len(mesh_row), num_frames, 2), np.nan, np.float32)
        for block in np.unique(mesh_row[mesh_row >= 0] // count).tolist():
            while current < block:
                xy, visible = next(blocks)
                current += 1
            in_block = mesh_row // count == block
            local = mesh_row[in_block] % count
            positions[in_block] = np.where(visible[local, :, None], xy[local], np.nan)
        spool.write(index, positions.swapaxes(0, 1))
    spool.close()
    return spool.frames


def _color_origins(xy: np.ndarray, size: tuple[int, int]) -> np.ndarray:
    """Return the uint8 colors (R, C, 3) of positions (R, C, 2): a checkered, slanted rainbow."""
    x, y = np.moveaxis(xy / size[::-1], -1, 0)
    is_light = (xy // (min(size) / NUM_CHECKERS)).sum(-1) % 2
    hsv = np.dstack([(330 * x + 120 * y) % 360, 0.85 - 0.25 * is_light, 0.88 + 0.12 * is_light])
    return cv2.convertScaleAbs(cv2.cvtColor(hsv.astype(np.float32), cv2.COLOR_HSV2RGB), alpha=255)


def _measure_spacing(xy: np.ndarray) -> float:
    """Return the distance that few neighbors of a mesh (R, C, 2) exceed, which a zoom changes."""
    gaps = np.abs(np.diff(xy[::8], axis=1)).max(-1)
    gaps = gaps[np.isfinite(gaps)]
    return float(np.quantile(gaps, 0.95)) if len(gaps) else 0.0


@kernel
def _fill_cells(
    image: np.ndarray, xy: np.ndarray, colors: np.ndarray, spacing: float, max_gap: float
) -> None:
    """Paint a box around each visible position (R, C, 2) that reaches halfway to its neighbors."""
    height, width = image.shape[:2]
    rows, columns = xy.shape[:2]
    for r in range(rows):
        for c in range(columns):
            x = xy[r, c, 0]
            y = xy[r, c, 1]
            if not abs(x) + abs(y) < 1e6:
                continue
            left = right = top = bottom = spacing
            for i in range(max(r - 1, 0), min(r + 2, rows)):
                for j in range(max(c - 1, 0), min(c + 2, columns)):
                    dx = xy[i, j, 0] - x
                    dy = xy[i, j, 1] - y
                    if abs(dx) < max_gap and abs(dy) < max_gap:
                        left = max(left, -dx)
                        right = max(right, dx)
                        top = max(top, -dy)
                        bottom = max(bottom, dy)
            for v in range(max(int(y - top / 2), 0), min(round(y + bottom / 2), height)):
                for u in range(max(int(x - left / 2), 0), min(round(x + right / 2), width)):
                    for channel in range(3):
                        image[v, u, channel] = colors[r, c, channel]
