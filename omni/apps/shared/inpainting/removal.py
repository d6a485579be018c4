"""Inpaint the frames of a run's video, and report those that need checking."""

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import replace

import numpy as np

from omni.apps.shared.inpainting.inpainter import InpaintedFrame, Inpainter
from omni.apps.shared.masks.outline import grow_masks, reshape_matte
from omni.apps.shared.messages import warn_about_frames
from omni.apps.shared.views.footage import Footage, find_other_objects
from omni.apps.shared.views.tracks import FlowTracks
from omni.geometry.labels import PackedLabels, dilate_square, resize_nearest
from omni.io.images.levels import saturate_cast
from omni.pipeline import Run
from omni.runtime.spooling import spool_frames
from omni.runtime.threads import map_in_order
from omni.storage.store import UNKNOWN_LABEL

__all__ = ["Removal"]

MIN_REPORTED_FRACTION = 0.2
"""Fraction of a mask that must be synthesized for its frame to be reported."""


class Removal:
    """The removal of masked objects from the video of a run.

    By frame index, `masks` (H, W) mark the objects, which other frames do not show; `others` are
    (H, W) uint8 labels of objects that stay, besides the run's own; `plates` are for `Inpainter`.
    The fill fades out within `feather` pixels around the masks.
    """

    def __init__(
        self,
        run: Run,
        masks: Mapping[int, np.ndarray],
        others: Mapping[int, np.ndarray] | None = None,
        plates: Mapping[int, np.ndarray] | None = None,
        feather: int = 0,
    ):
        self._masks, self._feather = masks, feather
        grown = grow_masks(masks, feather)
        self._plates = plates or {}
        self._run = run
        self._others = others or {}
        self._empty = np.zeros(run.store.video_size, np.uint8)
        indices = range(run.store.num_frames)
        self._holes = PackedLabels((t, grown.get(t, self._empty) > 0) for t in indices)
        self._unseen_pixels = 0
        self._masked_pixels = 0

    @property
    def unseen_fraction(self) -> float:
        """Fraction of the masked pixels rendered so far that no frame reveals."""
        return self._unseen_pixels / max(1, self._masked_pixels)

    def render(self, indices: Sequence[int]) -> Iterator[InpaintedFrame]:
        """Yield the frames at `indices`, then warn of those whose fill is doubtful."""
        video = self._run.video
        store = self._run.store
        objects = [self._read_given_objects] if self._others else []
        objects += [] if self._run.find_objects() is None else [self._read_run_objects]
        unseen = {}
        with spool_frames(video.native_frames(), len(video)) as frames:
            footage = Footage(frames, self._holes.__getitem__, store.shots)
            flow = FlowTracks(footage, self._run.scene.flow_graph, store.region)
            unpainted = Inpainter(flow, objects)
            plates = {t: _flatten(plate, unpainted, t) for t, plate in self._plates.items()}
            inpainter = Inpainter(flow, objects, plates)
            for t, result in zip(indices, map_in_order(inpainter.inpaint, indices), strict=True):
                hole = self._holes[t] > 0  # the filled region is dilated; count only the mask
                area = int(hole.sum())
                num_unseen = int(result.unseen[hole].sum())
                self._masked_pixels += area
                self._unseen_pixels += num_unseen
                if num_unseen > MIN_REPORTED_FRACTION * area:
                    unseen[t] = num_unseen / area
                yield self._fade(result, frames[t], t) if self._feather and area else result
        problem = "much of the mask is not visible in any frame and was synthesized"
        warn_about_frames(problem, video.timeline, unseen)

    def _fade(self, result: InpaintedFrame, original: np.ndarray, t: int) -> InpaintedFrame:
        weight = reshape_matte((self._masks[t] > 0).astype(np.float32), 0, self._feather)
        image = np.where(weight[..., None] > 0, result.image, original)
        border = (weight > 0) & (weight < 1)
        change = image[border].astype(np.float32) - original[border]
        image[border] = saturate_cast(original[border] + weight[border, None] * change, image.dtype)
        return replace(result, image=image, unseen=result.unseen & (weight > 0))

    def _read_given_objects(self, t: int) -> np.ndarray:
        labels = self._others.get(t, self._empty)
        return labels * (labels != UNKNOWN_LABEL)

    def _read_run_objects(self, t: int) -> np.ndarray:
        labels = find_other_objects(self._run.store, t, self._holes[t])
        region = self._run.store.region
        return region.paste(resize_nearest(labels, region.extent))


def _flatten(plate: np.ndarray, unpainted: Inpainter, t: int) -> np.ndarray:
    """Lay a plate (H, W, 4) over its frame's fill, with a rim in which thin strokes can blend."""
    colors, alpha = np.dsplit(plate, [3])
    if alpha.min() < 1:
        colors = alpha * colors + (1 - alpha) * unpainted.inpaint(t).image
    return np.dstack([colors, dilate_square(alpha[..., 0] > 0, max(4, len(plate) // 60))])
