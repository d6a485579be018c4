"""The masked video on the grid of cells on which frames are aligned and compared."""

from collections.abc import Callable, Iterable, Mapping, Sequence
from functools import cache, lru_cache

import cv2
import numpy as np

from omni.apps.shared.regions import DETAIL_SIDE_PX, find_center, measure_distance
from omni.geometry.coords import length, pixel_centers, remap_image, tolerance_scale
from omni.geometry.labels import PackedLabels, dilate, resize_nearest
from omni.storage.store import UNKNOWN_LABEL, Store

__all__ = ["CACHED_FRAMES", "Footage", "Images", "find_other_objects", "mask_all_objects"]

Images = Sequence[np.ndarray] | Mapping[int, np.ndarray] | np.ndarray

MASK_MARGIN_PX = 4
"""Mask dilation that covers the soft edge of the object, at a frame height of `DETAIL_SIDE_PX`."""

MAX_OTHER_OVERLAP = 0.6
"""A run's object is distinct from the masked ones if they cover less than this fraction of it."""

CACHED_FRAMES = 100
"""Number of frames whose cells are kept in memory. It covers the regular sources of a frame."""


class Footage:
    """Frames (H, W, 3), a function for the mask (H, W) to leave out of each, and their shots (T,).

    Attributes:
        cell_px: Side length of a cell.
        margin_px: Radius by which the masks are dilated. The default covers soft edges.
        size: Number of cells (h, w).
        grid: (h, w, 2) centers of the cells.
        radii: (h, w) their squared distances from the frame's center, up to 1.
        get_colors: Function that returns the mean colors (h, w, 3) of a frame's cells.
        get_clearance: Function that returns the uint8 distances (h, w) from a frame's masks.
        get_center: Function that returns the center (2,) of a frame's masks, or NaN.
    """

    def __init__(
        self,
        frames: Images,
        masks: Callable[[int], np.ndarray],
        shots: np.ndarray,
        margin_px: int | None = None,
    ):
        self.frames = frames
        self.masks = masks
        self.shots = shots
        height, width, _ = frames[0].shape
        self.cell_px = round(tolerance_scale((height, width)))
        usual = max(1, round(MASK_MARGIN_PX * height / DETAIL_SIDE_PX))
        self.margin_px = usual if margin_px is None else margin_px
        self.size = -(-height // self.cell_px), -(-width // self.cell_px)
        self.grid = pixel_centers(self.size)
        self.radii = (radius := length(self.grid - self.grid.mean((0, 1)))) ** 2 / radius.max() ** 2
        self.get_colors = lru_cache(CACHED_FRAMES)(lambda t: self.to_cells(frames[t]))
        self.get_clearance = lru_cache(3 * CACHED_FRAMES)(self._measure_clearance)
        self.get_center = cache(lambda t: find_center(self.get_masked(t)))
        self._get_masked_bits = cache(
            lambda t: np.packbits(self.to_cells(dilate(masks(t), self.margin_px)) > 0, axis=1)
        )

    def get_masked(self, t: int) -> np.ndarray:
        """Mark the cells (h, w) that the dilated mask of frame `t` touches."""
        return np.unpackbits(self._get_masked_bits(t), axis=1, count=self.size[1]).view(bool)

    def _measure_clearance(self, t: int) -> np.ndarray:
        return measure_distance(self.get_masked(t), exact=False).clip(max=255).astype(np.uint8)

    def to_cells(self, image: np.ndarray) -> np.ndarray:
        """Average an image (H, W, ...) to finite float32 cells (h, w, ...)."""
        below, right = (-side % self.cell_px for side in image.shape[:2])
        cells: np.ndarray = image.astype(np.float32)
        if below or right:
            cells = cv2.copyMakeBorder(cells, 0, below, 0, right, cv2.BORDER_REPLICATE)
        cells = cv2.resize(cells, self.size[::-1], interpolation=cv2.INTER_AREA)
        return np.nan_to_num(cells, False, 0, 0, 0) if image.dtype.kind == "f" else cells

    def is_unmasked(self, t: int, xy: np.ndarray) -> np.ndarray:
        """Test whether positions (R, C, 2) are inside frame `t` and outside its dilated mask."""
        return remap_image(self.get_masked(t).view(np.uint8), xy, 1, cv2.INTER_NEAREST) == 0

    def list_shot(self, t: int) -> list[int]:
        """List the frames of the shot of frame `t`."""
        return np.flatnonzero(self.shots == self.shots[t]).tolist()

    def list_neighbors(self, t: int, gaps: Iterable[int]) -> list[int]:
        """List the frames at `gaps` before and after frame `t`, or else at its shot's ends."""
        shot = self.list_shot(t)
        places = shot.index(t) + np.outer(list(gaps), (-1, 1)).ravel()
        return [s for s in dict.fromkeys(np.take(shot, places, mode="clip").tolist()) if s != t]


def find_other_objects(store: Store, t: int, mask: np.ndarray) -> np.ndarray:
    """Return the labels (h, w) of a run's objects in frame `t` that a mask (H, W) leaves out."""
    if store.labels is None:
        return np.zeros(store.size, np.uint8)
    labels = store.labels[t]
    masked = resize_nearest(store.region.crop(mask), store.size) > 0
    covered = np.bincount(labels[masked], minlength=256)
    is_other = covered < MAX_OTHER_OVERLAP * np.bincount(labels.ravel(), minlength=256)
    is_other[UNKNOWN_LABEL] = False
    return labels * is_other[labels]


def mask_all_objects(store: Store, masks: Mapping[int, np.ndarray]) -> tuple[PackedLabels, Footage]:
    """Return labels (H, W) at the processing size, and a run's frames without any known object."""
    empty = np.zeros(store.video_size, np.uint8)
    labels = PackedLabels(
        (t, resize_nearest(store.region.crop(masks.get(t, empty)), store.size))
        for t in range(len(store.shots))
    )
    occupied = PackedLabels(
        (t, own | find_other_objects(store, t, masks.get(t, empty))) for t, own in labels.items()
    )
    return labels, Footage(store.frames, occupied.__getitem__, store.shots)
