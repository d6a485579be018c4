"""Find the positions that show the known background, although their points began in front of it.

This needs neither a precise mask nor a clear change of color, so it also catches a blurred hand
whose track has stayed behind on ground of a similar color.

Shapes: N points, M requested frames. Positions are in processing pixels.
"""

import math

import numpy as np

from omni.correspondences.colors import PATCH_OFFSETS_PX, estimate_noise, sample_query_patches
from omni.correspondences.interface import FrameQueries
from omni.geometry.affine_motion import GlobalAffineMotion
from omni.geometry.bilinear import sample_colors
from omni.geometry.coords import inside, locate_pixels
from omni.geometry.labels import dilate_square
from omni.preprocess.objects.background import Plate
from omni.preprocess.objects.segmenter import split_shots
from omni.runtime.threads import locked_cache
from omni.storage.store import UNKNOWN_LABEL, Store

__all__ = ["KnownBackground"]

MAX_CAMOUFLAGE_ERROR = 0.5
"""Change of a point's patch, in noise levels, up to which it may be there all the same."""

OUTLINE_PX = 2
"""Distance from a covered pixel within which another is taken to be covered too."""

CACHED_PIXELS = 2**25
"""Number of pixels whose masks are kept, at 2 bytes each."""

CACHED_PLATES = 4
"""Number of plates that are kept."""


class KnownBackground:
    """The plates of a video, which are made on first use.

    Args:
        store: The preprocessed video, which must have `tracked_labels`.
        camera: Motion of its camera.
    """

    def __init__(self, store: Store, camera: GlobalAffineMotion):
        assert store.tracked_labels is not None
        self._frames = frames = store.frames
        self._labels = labels = store.tracked_labels
        windows = [window for shot in split_shots(store.shots) for window in shot]
        window_of = {t: k for k, window in enumerate(windows) for t in window}
        get_plate = locked_cache(lambda k: Plate(frames, labels, camera, windows[k]), CACHED_PLATES)

        def compare(t: int) -> tuple[np.ndarray, np.ndarray] | None:
            """Return where (h, w) a frame surely shows the background, and where it may."""
            plate = get_plate(window_of[t])
            if not plate.exists:
                return None
            _, is_shown, is_changed, is_covered = plate.compare(t)
            may_show = (is_shown | is_changed) & ~dilate_square(is_covered, OUTLINE_PX)
            return is_shown & (labels[t] == 0), may_show

        self._compare = locked_cache(compare, math.ceil(CACHED_PIXELS / math.prod(store.size)))

    def find_left_behind(
        self, queries: FrameQueries, frames: np.ndarray, xy: np.ndarray
    ) -> np.ndarray:
        """Return an (N, M) mask of the positions (N, M, 2) in frames (M,) that do so."""
        size = self._labels.shape[1:]
        is_left = np.zeros(xy.shape[:2], bool)
        rows = self._find_in_front(queries)
        if not len(rows):
            return is_left

        patches = sample_query_patches(self._frames, queries.subset(rows), PATCH_OFFSETS_PX)
        for column, t in enumerate(frames.tolist()):
            if (masks := self._compare(t)) is None:
                continue
            positions = xy[rows, column]
            shown = masks[0][locate_pixels(positions, size)] & inside(positions, size)
            if shown.any():
                seen = sample_colors(self._frames[t], positions[shown], PATCH_OFFSETS_PX)
                error = np.abs(seen - patches[shown]).mean((1, 2))
                noise = 255 * estimate_noise(self._frames[t])
                is_left[rows[shown], column] = error > MAX_CAMOUFLAGE_ERROR * noise
        return is_left

    def _find_in_front(self, queries: FrameQueries) -> np.ndarray:
        """Return the rows of the queries on objects, except on ground that a mask has included."""
        y, x = locate_pixels(queries.xy, self._labels.shape[1:])
        in_front = ~np.isin(self._labels[queries.frames, y, x], (0, UNKNOWN_LABEL))
        for t in np.unique(queries.frames[in_front]).tolist():
            if (masks := self._compare(t)) is not None:
                in_front &= (queries.frames != t) | ~masks[1][y, x]
        return np.flatnonzero(in_front)
