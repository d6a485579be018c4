"""Convert clicks and boxes to object masks, which are then treated like masks from a file."""

import logging
from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass, replace
from pathlib import Path

import numpy as np
import torch

from omni.errors import OmniError
from omni.geometry.queries import parse_object
from omni.geometry.region import Region
from omni.io.mask_arrays import Masks, MaskSource, prepare_mask_arrays
from omni.io.masks import load_masks
from omni.io.video.source import VideoSource
from omni.preprocess.objects.caching import CachingSam2, SelectionCache
from omni.preprocess.pretrained.sam2 import Sam2
from omni.preprocess.pretrained.sam2_image import select_object
from omni.preprocess.pretrained.weights import Weights, find_weights, published_name
from omni.runtime.device import choose_device
from omni.storage.layout import RunPaths
from omni.storage.recipe import Recipe
from omni.storage.results import ArrayFile
from omni.storage.settings import inference_device, resolve_settings
from omni.storage.store import UNKNOWN_LABEL

__all__ = [
    "Click",
    "Objects",
    "cache_clicked_masks",
    "find_segmenter_weights",
    "load_segmenter",
    "parse_clicks",
    "resolve_masks",
]

Objects = Sequence[str | Sequence[float]]
"""One point (t, y, x) or box (t, y0, x0, y1, x1) per object, as numbers or comma-separated text."""

SAME_OBJECT_IOU = 0.8
"""Overlap above which two clicks in one frame are taken to mean the same object."""

log = logging.getLogger(__name__)


@dataclass(frozen=True)
class Click:
    """A point on an object, or a box around it.

    Attributes:
        frame: Zero-based index among the processed frames.
        yx: (y, x) or (y0, x0, y1, x1) in original pixels.
    """

    frame: int
    yx: tuple[float, ...]

    @classmethod
    def parse(cls, value: str | Sequence[float]) -> Click:
        """Read an item of `Objects`.

        Raises:
            OmniError: It is neither a point nor a box with an area.

        Examples:
            >>> Click.parse("3,240,400.5")
            Click(frame=3, yx=(240.0, 400.5))
        """
        return cls(*parse_object(value))

    @property
    def is_point(self) -> bool:
        """Whether it is a point rather than a box."""
        return len(self.yx) == 2

    def __str__(self) -> str:
        """Format the click as on the command line."""
        return ",".join(f"{value:g}" for value in (self.frame, *self.yx))

    def locate(self, num_frames: int, region: Region) -> list[float]:
        """Return (x, y) or (x0, y0, x1, y1) relative to the corner of the processed region.

        Raises:
            OmniError: The click is outside the video or the region.
        """
        if not 0 <= self.frame < num_frames:
            raise OmniError(
                f"the object {self} is outside the video: use a frame index T from 0 to "
                f"{num_frames - 1}"
            )
        xy = np.reshape(self.yx, (-1, 2))[:, ::-1]
        if not region.contains(xy).all():
            left, top = region.corner
            height, width = region.extent
            area = _name_area(region)
            raise OmniError(
                f"the object {self} is outside the {area}: give Y from {top} to {top + height}, "
                f"then X from {left} to {left + width}"
            )
        return [float(value) for value in (xy - region.corner).flat]


def parse_clicks(objects: Objects, source: VideoSource, masks: MaskSource = None) -> list[Click]:
    """Read the values of `--object`.

    Raises:
        OmniError: They are invalid, too many, outside the video, or given together with `masks`.
    """
    if objects and masks is not None:
        raise OmniError("--masks and --object cannot be combined: give one of them")
    if len(objects) >= UNKNOWN_LABEL:
        raise OmniError(f"{len(objects)} objects are selected: give at most {UNKNOWN_LABEL - 1}")
    clicks = [Click.parse(value) for value in objects]
    for click in clicks:
        click.locate(len(source), source.region(0))
    return clicks


def resolve_masks(
    masks: MaskSource,
    objects: Objects,
    source: VideoSource,
    folder: Path,
    device: str | None = None,
    skipped: Collection[int] = (),
) -> dict[int, np.ndarray] | None:
    """Load the masks of `--masks`, or segment the objects of `--object`.

    Args:
        masks: Mask file, folder or video, or arrays.
        objects: Clicked objects, which get the labels 1, 2, ... in this order.
        source: Video that the masks or clicks refer to.
        folder: Run folder, which need not exist. Only the cache of an existing run is written.
        device: auto, cpu, cuda, cuda:N or mps. Defaults to the run's setting.
        skipped: Labels of the objects whose masks the caller has already.

    Returns:
        (H, W) uint8 labels by frame index, or None without masks and objects. If several frames are
        clicked, their remaining pixels are unknown, because they may show the other objects.

    Raises:
        OmniError: Both are given, either is invalid or selects nothing, or SAM 2 is needed but
            unavailable.
    """
    if not objects:
        return None if masks is None else _load_object_masks(masks, source)
    numbered = enumerate(parse_clicks(objects, source, masks), 1)
    clicks = {label: click for label, click in numbered if label not in skipped}
    if not clicks:
        return None
    frames = sorted({click.frame for click in clicks.values()})
    own = _locate_cache(objects, source, folder)
    cache = SelectionCache(folder, "masks")
    key = Recipe("selection").key({}, None, own.key, published_name("sam2"), *sorted(skipped))
    labels = ((not skipped and own.load()) or cache.load(key)).get("labels", np.empty(0))
    if labels.shape != (len(frames), *source.size) or labels.dtype != np.uint8:
        device = device or inference_device(resolve_settings(folder))
        network = load_segmenter(choose_device(device), folder)
        enhanced = source.contrast_enhanced()
        labels = np.stack([_segment_frame(network, enhanced, t, clicks) for t in frames])
        if len(frames) > 1:
            labels[labels == 0] = UNKNOWN_LABEL
        cache.save(key, {"labels": labels})
    return dict(zip(frames, labels, strict=True))


def cache_clicked_masks(
    masks: Mapping[int, np.ndarray], objects: Objects, source: VideoSource, folder: Path
) -> None:
    """Save the result of `resolve_masks` in a run.

    On another device, SAM 2 may label a few pixels differently, which would discard finished work.
    """
    _locate_cache(objects, source, folder).try_save({"labels": np.stack(list(masks.values()))})


def load_segmenter(device: torch.device, folder: Path) -> Sam2:
    """Load SAM 2 to segment clicked objects in the video of a run folder, which need not exist.

    Raises:
        OmniError: The weights are unavailable or corrupt.
    """
    return CachingSam2(find_segmenter_weights(), device, folder)


def find_segmenter_weights() -> Weights:
    """Return the weights of SAM 2, or raise `OmniError` with the advice to draw a mask."""
    try:
        return find_weights("sam2")
    except OmniError as error:
        raise OmniError(f"selecting an object needs SAM 2, but {error}, or draw a mask") from None


def _name_area(region: Region) -> str:
    return "frame" if region.extent == region.video else "processed region"


def _load_object_masks(
    given: Path | str | np.ndarray | Masks, source: VideoSource
) -> dict[int, np.ndarray]:
    """Load masks, of which at least one must show an object in the processed region."""
    if isinstance(given, Path | str):
        masks = load_masks(given, source)
        name = f"the masks in {given}"
    else:
        masks = dict(prepare_mask_arrays(given, source))
        name = "the masks"
    region = source.region(0)
    crops = map(region.crop, masks.values())
    if not any(((labels != 0) & (labels != UNKNOWN_LABEL)).any() for labels in crops):
        raise OmniError(
            f"{name} are empty: mark an object inside the {_name_area(region)}, "
            "in white on black or with a label from 1 to 254"
        )
    return masks


def _locate_cache(objects: Objects, source: VideoSource, folder: Path) -> ArrayFile:
    clicks = [str(Click.parse(value)) for value in objects]
    key = Recipe("clicks").key({}, None, clicks, source.fingerprint, source.crop)
    return ArrayFile(RunPaths(folder).clicked_masks, key)


def _segment_frame(
    network: Sam2, source: VideoSource, t: int, clicks: Mapping[int, Click]
) -> np.ndarray:
    """Return the (H, W) uint8 labels of the objects that were clicked in frame `t`."""
    region = source.region(0)
    (image,) = replace(source, frames=source.frames[t : t + 1])
    embedding = network.embed(region.crop(image))
    masks: dict[int, np.ndarray] = {}
    for label, click in clicks.items():
        if click.frame != t:
            continue
        mask = select_object(network, embedding, click.locate(len(source), region))
        if mask.all() or not mask.any():
            raise OmniError(
                f"no object was found at {click}: point at its middle, or give a box T,Y0,X0,Y1,X1"
            )
        for other_label, other in masks.items():
            if (mask & other).sum() > SAME_OBJECT_IOU * (mask | other).sum():
                log.warning("%s selects object %d again: merging the masks", click, other_label)
                other |= mask
                break
        else:
            percent = 100 * mask.mean()
            area = _name_area(region)
            log.info("object %d at %s covers %.1f %% of the %s", label, click, percent, area)
            masks[label] = mask
    labels = np.zeros(region.extent, np.uint8)
    # Smaller objects go on top, so that a rider is not lost in the mask of the horse.
    for label in sorted(masks, key=lambda label: -masks[label].sum()):
        labels[masks[label]] = label
    return region.paste(labels)
