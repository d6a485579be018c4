"""Matte all objects in every frame of a video."""

from collections.abc import Iterator, Mapping

import numpy as np

from omni.apps.shared.masks.outline import reshape_matte
from omni.apps.shared.matting.alpha import solve_alpha
from omni.apps.shared.matting.backdrop import find_backdrop, normalize_colors
from omni.apps.shared.matting.band import INNER_PX
from omni.apps.shared.matting.occluders import find_occluders
from omni.apps.shared.regions import DETAIL_SIDE_PX, list_labels, measure_distance
from omni.apps.shared.views.aligner import Aligner
from omni.apps.shared.views.footage import Footage
from omni.apps.shared.views.tracks import CornerTracks
from omni.apps.shared.views.view import Window
from omni.geometry.labels import dilate, find_bounding_box
from omni.io.video.source import VideoSource
from omni.runtime.spooling import spool_frames
from omni.runtime.threads import map_in_order
from omni.storage.store import UNKNOWN_LABEL

__all__ = ["Matter", "Mattes", "estimate_mattes", "reshape_mattes"]

Mattes = dict[int, np.ndarray]
"""Each object's (H, W) float32 share of the pixels of a frame, by label. The sum is at most 1."""

MIN_SCALE = 0.4
"""Smallest factor on the lengths. Edges are a pixel or two wide in any frame."""

COVER_MARGIN_PX = 6
"""Distance from a mask within which another frame may still show the object."""

SOURCE_GAPS = (1, 2, 4, 7, 11, 17, 24)
"""Frame offsets of the sources of the backdrop, in both directions."""

REACH_PX = 48
"""Distance from a mask up to which blurred limbs are looked for."""


def estimate_mattes(source: VideoSource, labels: Mapping[int, np.ndarray]) -> Iterator[Mattes]:
    """Yield the mattes of each frame, given (H, W) uint8 labels by frame index.

    Raises:
        OmniError: The video cannot be read, or the temporary folder has no room for it.
    """
    empty = np.zeros(source.size, np.uint8)
    margin = COVER_MARGIN_PX * _measure_scale(source.size)
    covers = (dilate(labels.get(t, empty) > 0, margin) for t in range(len(source)))
    with (
        spool_frames(source.native_frames(), len(source)) as frames,
        spool_frames(covers, len(source)) as covered,
    ):
        matter = Matter(frames, covered)
        yield from map_in_order(lambda t: matter.matte(t, labels.get(t, empty)), range(len(source)))


def reshape_mattes(mattes: Mattes, grow: int, feather: int) -> Mattes:
    """Apply `reshape_matte` to each object, without letting one take from another."""
    if not (grow or feather):
        return mattes
    reshaped = {label: reshape_matte(alpha, grow, feather) for label, alpha in mattes.items()}
    kept = {label: np.minimum(alpha, reshaped[label]) for label, alpha in mattes.items()}
    total = sum(kept.values())
    gain = sum(reshaped.values()) - total
    factor = np.clip((1 - total) / np.maximum(gain, 1e-6), 0, 1)
    return {label: alpha + factor * (reshaped[label] - alpha) for label, alpha in kept.items()}


class Matter:
    """Estimator of the mattes of any of the (T, H, W, 3) `frames`, in their native values.

    `covered` holds the (T, H, W) bool masks of all objects with a margin of `COVER_MARGIN_PX`.
    """

    def __init__(self, frames: np.ndarray, covered: np.ndarray):
        self._frames = frames
        self._covered = covered
        self._scale = _measure_scale(frames.shape[1:3])
        # A frame without masks may show the objects all the same.
        self._is_masked = np.array([mask.any() for mask in covered])
        footage = Footage(frames, covered.__getitem__, np.zeros(len(frames), int), margin_px=0)
        self._aligner = Aligner(CornerTracks(footage))  # mattes need no run

    def matte(self, t: int, labels: np.ndarray) -> Mattes:
        """Return the mattes of the objects in frame `t`, which has the (H, W) uint8 labels."""
        values = [label for label in list_labels(labels) if label != UNKNOWN_LABEL]
        mattes = {label: self._matte_object(t, labels, label) for label in values}
        if len(mattes) < 2:
            return mattes
        # No background shows between objects that touch.
        total = np.sum(list(mattes.values()), 0)
        depth = measure_distance((labels == 0) | (labels == UNKNOWN_LABEL))
        is_inside = depth > INNER_PX * self._scale
        divisor = np.where(is_inside & (total > 0), total, np.maximum(total, 1))
        return {label: alpha / divisor for label, alpha in mattes.items()}

    def _matte_object(self, t: int, labels: np.ndarray, label: int) -> np.ndarray:
        frames = self._frames
        reach = REACH_PX * self._scale
        footage = self._aligner.footage
        cells = footage.to_cells(labels == label) > 0
        window = Window(footage, t, find_bounding_box(cells, round(reach / footage.cell_px)))
        box = window.pixel_box
        mask = labels[box] == label
        white = _measure_white(frames[t][box])
        image = normalize_colors(frames[t][box], white)
        backdrop = None
        sources = [s for s in footage.list_neighbors(t, SOURCE_GAPS) if self._is_masked[s]]
        rim = ~window.known & dilate(window.known, 2 * INNER_PX * self._scale / footage.cell_px)
        if views := self._aligner.by_depth(window, sources, rim):
            # Other objects are not part of the backdrop.
            wanted = (measure_distance(mask, exact=False) <= reach) & (mask | (labels[box] == 0))
            backdrop = find_backdrop(views, wanted, white)
        span = self._find_masked_span(t)
        occluders = find_occluders(frames, self._covered, t, span, mask, box, white, self._scale)
        alpha = np.zeros(labels.shape, np.float32)
        alpha[box] = solve_alpha(image, mask, backdrop, occluders, self._scale)
        return alpha

    def _find_masked_span(self, t: int) -> range:
        """Return the consecutive frames with masks around frame `t`."""
        gaps = np.r_[-1, np.flatnonzero(~self._is_masked), len(self._is_masked)]
        index = gaps.searchsorted(t)
        return range(gaps[index - 1] + 1, gaps[index])


def _measure_scale(size: tuple[int, ...]) -> float:
    return max(MIN_SCALE, min(size) / DETAIL_SIDE_PX)


def _measure_white(image: np.ndarray) -> float:
    """Return the value of the brightest colors of an image, which may be dark or exceed 1."""
    values = np.nan_to_num(image[::4, ::4].astype(np.float32), posinf=0, neginf=0)
    darkest = 1e-4 if image.dtype.kind == "f" else 64.0  # below it, rounding outweighs the noise
    return max(float(np.percentile(values, 99)), darkest)
