"""Follow points outside the masks, by the flows of a run or, without one, from their corners."""

from functools import partial

import cv2
import numpy as np

from omni.apps.shared.views.footage import CACHED_FRAMES, Footage
from omni.correspondences import FlowGraph
from omni.geometry.coords import as_complex, length, pixel_centers, remap_image
from omni.geometry.labels import dilate_square, resize_nearest
from omni.geometry.region import Region
from omni.runtime.threads import locked_cache

__all__ = ["CornerTracks", "FlowTracks"]

FLOW_MARGIN_CELLS = 3
"""Distance from the mask within which the stored flow tends to follow the object."""

MIN_CONFIDENCE = 0.75
"""Confidence that the composed flow needs."""

MAX_TRACKING_SIDE_PX = 720
"""Short side down to which larger frames are reduced for tracking corners."""

NUM_CORNERS = 400
"""Number of corners that are tracked at a time."""

MAX_CYCLE_ERROR_PX = 0.5
"""Largest forward-backward error of a step, in tracked pixels."""


class FlowTracks:
    """The stored flows of a `footage`, whose `region` they cover. It defaults to all of it."""

    def __init__(self, footage: Footage, graph: FlowGraph, region: Region | None = None):
        self.footage = footage
        self.graph = graph
        self._region = region or Region(graph.size, (0, 0), graph.size, graph.size)
        self._get_reliable = locked_cache(self._find_reliable, CACHED_FRAMES)

    def list_points(self, t: int, spacing: int) -> np.ndarray:
        """Return points (N, 2) that can be tracked from frame `t`, up to `spacing` apart."""
        fraction = min(self._region.extent) / min(self._region.video)
        grid = pixel_centers(self.footage.size, max(2, round(fraction * spacing))).reshape(-1, 2)
        return grid[self._is_reliable(t, grid)]

    def move(self, t: int, s: int, xy: np.ndarray) -> np.ndarray:
        """Move points (N, 2) from frame `t` to frame `s`, or to NaN if they are lost or masked."""
        end, confidence = self.compose(t, s, xy)
        is_kept = self._is_reliable(t, xy) & self._is_reliable(s, end)
        is_kept &= confidence > MIN_CONFIDENCE
        return np.where(is_kept[:, None], end, np.nan)

    def compose(self, t: int, s: int, xy: np.ndarray) -> tuple[np.ndarray, np.ndarray]:
        """Do `FlowGraph.compose` from frame `t` to frame `s` for positions (..., 2) in cells."""
        cell = self.footage.cell_px
        start = self._region.to_processing(xy * cell)
        end, confidence = self.graph.compose(t, s, start.reshape(-1, 2))
        end = self._region.to_original(end) / cell
        return end.reshape(xy.shape), confidence.reshape(xy.shape[:-1])

    def _is_reliable(self, t: int, xy: np.ndarray) -> np.ndarray:
        if not len(xy):
            return np.zeros(0, bool)
        return remap_image(self._get_reliable(t), xy[None], 0, cv2.INTER_NEAREST)[0] > 0

    def _find_reliable(self, t: int) -> np.ndarray:
        """Return a uint8 mask (h, w) of the cells whose flow is that of the unmasked scene."""
        near = dilate_square(self.footage.get_masked(t), FLOW_MARGIN_CELLS)
        is_covered = self._region.contains(self.footage.cell_px * self.footage.grid)
        return (is_covered & ~near).view(np.uint8)


class CornerTracks:
    """Lucas-Kanade tracks of the corners outside the masks of a `footage`. They end at cuts."""

    def __init__(self, footage: Footage):
        self.footage = footage
        self._ids: list[np.ndarray] = []
        self._xy: list[np.ndarray] = []
        ids = np.empty(0, int)
        xy = np.empty((0, 2), np.float32)
        count = 0
        previous = None
        zoom = min(1.0, MAX_TRACKING_SIDE_PX / min(footage.frames[0].shape[:2]))
        for t in range(len(footage.shots)):
            gray = _to_gray(footage.frames[t])
            image = cv2.resize(gray, None, fx=zoom, fy=zoom, interpolation=cv2.INTER_AREA)
            free = resize_nearest(~footage.get_masked(t), image.shape)
            if previous is not None and len(xy):
                xy, is_alive = _follow(previous, image, xy, free)
                ids = ids[is_alive]
                xy = xy[is_alive]
            added = _find_corners(image, xy, free)
            ids = np.concatenate([ids, count + np.arange(len(added))])
            xy = np.concatenate([xy, added])
            count += len(added)
            self._ids.append(ids)
            self._xy.append((xy + 0.5) / (zoom * footage.cell_px))
            previous = image

    def list_points(self, t: int, spacing: int) -> np.ndarray:
        """Return the corners (N, 2) of frame `t`, whatever their `spacing`."""
        return self._xy[t]

    def move(self, t: int, s: int, xy: np.ndarray) -> np.ndarray:
        """Move corners (N, 2) from frame `t` to frame `s`, or to NaN if they are lost."""
        _, own, other = np.intersect1d(self._ids[t], self._ids[s], True, return_indices=True)
        alive = as_complex(self._xy[t][own])
        _, rows, kept = np.intersect1d(as_complex(xy), alive, return_indices=True)
        end = np.full_like(xy, np.nan)
        end[rows] = self._xy[s][other[kept]]
        return end


def _to_gray(frame: np.ndarray) -> np.ndarray:
    """Convert a frame in its native values to an (H, W) uint8 image for tracking."""
    if frame.dtype == np.uint8:
        return cv2.cvtColor(frame, cv2.COLOR_RGB2GRAY)
    gray = np.nan_to_num(cv2.cvtColor(frame.astype(np.float32), cv2.COLOR_RGB2GRAY), posinf=0)
    gray = (gray / max(np.percentile(gray[::4, ::4], 99), 1e-4)).clip(0, 1)
    return (255 * (np.sqrt(gray) if frame.dtype.kind == "f" else gray)).astype(np.uint8)


def _follow(
    previous: np.ndarray, image: np.ndarray, xy: np.ndarray, free: np.ndarray
) -> tuple[np.ndarray, np.ndarray]:
    """Track (N, 2) corners to the next image, and return which (N,) remain on its `free` pixels."""
    track = partial(cv2.calcOpticalFlowPyrLK, winSize=(15, 15))
    moved, found, _ = track(previous, image, xy, xy.copy())
    back, returned, _ = track(image, previous, moved, xy.copy())
    pixels = np.rint(np.nan_to_num(moved)).clip(0, np.subtract(image.shape[::-1], 1)).astype(int)
    is_alive = np.all([found[:, 0], returned[:, 0], free[pixels[:, 1], pixels[:, 0]]], 0)
    return moved, is_alive & (length(back - xy) < MAX_CYCLE_ERROR_PX) & (length(moved - pixels) < 1)


def _find_corners(image: np.ndarray, xy: np.ndarray, free: np.ndarray) -> np.ndarray:
    """Return (M, 2) corners on the `free` pixels that complete the (N, 2) tracked ones."""
    if len(xy) > 0.9 * NUM_CORNERS:
        return xy[:0]
    spacing = max(3, round(0.6 * np.sqrt(image.size / NUM_CORNERS)))
    vacant = free.copy()
    for center in np.rint(xy).astype(int).tolist():
        cv2.circle(vacant, center, spacing, (0,), -1)
    corners = cv2.goodFeaturesToTrack(image, NUM_CORNERS - len(xy), 0.003, spacing, mask=vacant)
    return xy[:0] if corners is None else corners[:, 0]
