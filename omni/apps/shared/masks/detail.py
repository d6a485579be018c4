"""Give the masks of a run's objects the detail that cut-outs need.

A run segments whole frames at a low resolution, which loses limbs and fills the gaps between them.
SAM 2 therefore looks at a close-up of each mask, which still decides what the object is.
"""

import hashlib
from collections.abc import Iterator, Mapping
from pathlib import Path

import cv2
import numpy as np

from omni.apps.shared.masks.propagation import refine_labels
from omni.apps.shared.regions import keep_connected, measure_distance
from omni.geometry.labels import dilate_square, find_bounding_box
from omni.io.video.source import VideoSource
from omni.preprocess import Sam2, SelectionCache, optional_weights, published_name
from omni.runtime.device import choose_device
from omni.runtime.memory import pause_garbage_collection
from omni.runtime.progress import progress_bar, with_progress
from omni.runtime.threads import map_in_order
from omni.storage.recipe import Recipe
from omni.storage.settings import inference_device, resolve_settings
from omni.storage.stage import FRAMES
from omni.storage.store import UNKNOWN_LABEL, Store

__all__ = ["add_detail", "merge_close_up", "threshold_close_up"]

VIEW_MARGIN = 0.25
"""Margin of a close-up, relative to the long side of the mask's box."""

BOX_MARGIN = 0.08
"""Margin of the box that prompts SAM 2, likewise. It leaves room for the missing parts."""

NUM_POINTS = 6
"""Number of points that prompt SAM 2."""

LOGIT_SIDE = 128
"""Side of the stored logits of a close-up."""

MIN_AREA_PX = 200
"""Area of a mask below which a close-up shows nothing new."""

MAX_TRIM_FRACTION = 0.015
"""Width of the rim that a close-up may remove from a mask, relative to the frame's short side."""

MIN_KEPT_FRACTION = 0.025
"""Area, relative to the mask, below which a piece that it leaves out is a stray."""

MAX_ADDED_FRACTION = 0.15
"""Largest area of a part that it may add, relative to the mask. More is another object."""

FAINT_LOGIT = -2.0
"""Lowest logit of the end of a limb. SAM 2 doubts a blurred hoof that has the ground's color."""

MAX_FAINT_FRACTION = 0.04
"""Largest area of such an end, relative to the mask."""

MAX_LIMB_RADIUS = 0.08
"""Half the width of the thickest limb, relative to the square root of the mask's area."""


def add_detail(
    folder: Path,
    video: VideoSource,
    known: Mapping[int, np.ndarray],
    unknown: int | None = None,
    device: str | None = None,
) -> Iterator[np.ndarray]:
    """Yield finer (H, W) uint8 labels of each frame. Masks that the user gave stay as they are.

    `known` has the (H, W) labels of some of the run's objects in every frame, with any numbers. The
    run `folder` caches SAM 2's work. See `propagate_labels` for the rest.
    """
    store = Store(folder)
    region = store.region
    given = () if store.masks is None else store.masks
    trusted = {t for t, labels in enumerate(given) if UNKNOWN_LABEL not in labels}
    close_ups = _segment_close_ups(store, video, known, trusted, device)

    def refine_frame(item: tuple[int, np.ndarray]) -> np.ndarray:
        t, frame = item
        if t in trusted:
            return known[t]
        assert store.labels is not None
        coarse = region.crop(known[t])
        is_taken = region.crop(store.labels_to_video_size(store.labels[t])) > 0
        labels = coarse.copy()
        for label, mask, box in _list_close_ups(coarse):
            if (logits := close_ups.get(f"{t}-{label}")) is not None:
                found = threshold_close_up(logits.astype(np.float32), mask)
                trim = MAX_TRIM_FRACTION * min(region.extent)
                merged = merge_close_up(mask, found & (mask | ~is_taken[box]), trim)
                labels[box][mask] = 0
                labels[box][merged] = label
        return region.paste(refine_labels(labels, region.crop(frame), unknown))

    return map_in_order(refine_frame, enumerate(video))


def threshold_close_up(logits: np.ndarray, mask: np.ndarray) -> np.ndarray:
    """Convert the (s, s) float32 logits of an (h, w) bool mask's close-up to such a mask.

    The faint ends of limbs are included. What is as faint beside the body is usually a neighbor.
    """
    size = mask.shape[::-1]
    area = mask.sum()
    found = cv2.resize(logits, size) > 0
    # The threshold falls only where no logit nearby is high, so that clear outlines stay in place.
    threshold = (cv2.dilate(logits, np.ones((5, 5), np.uint8)) + FAINT_LOGIT).clip(FAINT_LOGIT, 0)
    faint = (cv2.resize(logits - threshold, size) > 0) & ~found
    radius = MAX_LIMB_RADIUS * np.sqrt(area)
    near_body = measure_distance(measure_distance(~found) > radius) <= radius + 2
    is_stray = keep_connected(faint, near_body)
    is_stray |= keep_connected(faint, faint, min_area=MAX_FAINT_FRACTION * area)
    return found | (keep_connected(faint, dilate_square(found, 1)) & ~is_stray)


def merge_close_up(mask: np.ndarray, found: np.ndarray, trim: float) -> np.ndarray:
    """Correct an (h, w) bool mask by what SAM 2 has `found` in it.

    Small attached parts are added, and a rim of up to `trim` pixels and small strays are removed.
    Whatever else SAM 2 leaves out, such as the rider of a horse, is kept.
    """
    added = found & ~mask
    limbs = keep_connected(added, measure_distance(mask) <= max(1, trim / 2))
    limbs &= ~keep_connected(added, added, min_area=MAX_ADDED_FRACTION * mask.sum())
    omitted = mask & (measure_distance(found & mask) > trim)
    omitted = mask & ~found & (measure_distance(omitted) <= 1.5 * trim)
    parts = keep_connected(omitted, omitted, min_area=MIN_KEPT_FRACTION * mask.sum())
    return limbs | (mask & found) | parts


def _list_close_ups(labels: np.ndarray) -> Iterator[tuple[int, np.ndarray, tuple[slice, slice]]]:
    """Yield the label, the (h, w) mask, and the rows and columns of each object's close-up."""
    areas = np.bincount(labels.ravel())[:UNKNOWN_LABEL]
    for label in (1 + np.flatnonzero(areas[1:] >= MIN_AREA_PX)).tolist():
        mask = labels == label
        side = max(cv2.boundingRect(mask.view(np.uint8))[2:])
        box = find_bounding_box(mask, round(VIEW_MARGIN * side))
        yield label, mask[box], box


def _segment_close_ups(
    store: Store,
    video: VideoSource,
    known: Mapping[int, np.ndarray],
    skipped: set[int],
    device: str | None,
) -> dict[str, np.ndarray]:
    """Load or compute the logits of each close-up by `FRAME-LABEL`; none without SAM 2."""
    if len(skipped) == len(video):
        return {}
    target = choose_device(inference_device(resolve_settings(store.run), device))
    masks = hashlib.sha256()
    for t in range(len(video)):
        masks.update(known[t].data)
    settings = masks.hexdigest(), published_name("sam2"), target.type
    key = Recipe("close_ups", (FRAMES,)).key(store.keys, None, *settings)
    stored = SelectionCache(store.run, "masks")
    logits = stored.load(key)
    if logits and all(values.shape == (LOGIT_SIDE,) * 2 for values in logits.values()):
        return logits
    if not (weights := optional_weights("sam2")):
        return {}
    with pause_garbage_collection():  # the first call imports transformers
        network = Sam2(weights.path, target)
    logits = {}
    with progress_bar("refining masks", len(video), unit="frames") as bar:
        for t, frame in enumerate(with_progress(video, bar.update)):
            if t not in skipped:
                image = store.region.crop(frame)
                for label, mask, box in _list_close_ups(store.region.crop(known[t])):
                    logits[f"{t}-{label}"] = _segment(network, image[box], mask)
    stored.save(key, logits)
    return logits


def _segment(network: Sam2, image: np.ndarray, mask: np.ndarray) -> np.ndarray:
    """Return float16 logits of the object that an (h, w) mask covers in an (h, w, 3) image."""
    depth = measure_distance(~np.pad(mask, 1))[1:-1, 1:-1]
    xy = np.argwhere(mask)[:, ::-1] + 0.5
    weight = depth[mask].clip(max=depth.max() / 2)
    points = [xy[depth[mask].argmax()]]
    spacing = np.full(len(xy), np.inf)
    while len(points) < NUM_POINTS:  # deep inside, and far from each other
        spacing = np.minimum(spacing, np.linalg.norm(xy - points[-1], axis=1))
        points.append(xy[(weight * spacing).argmax()])
    margin = BOX_MARGIN * np.ptp(xy, axis=0).max()
    box = [*xy.min(0) - margin, *xy.max(0) + margin]
    embedding = network.embed(image)
    # A box keeps the parts together that an occluder separates, and points alone find more limbs.
    logits = np.maximum(*(network.propose(embedding, points, box=b)[0][0] for b in (None, box)))
    return cv2.resize(logits, (LOGIT_SIDE,) * 2, interpolation=cv2.INTER_AREA).astype(np.float16)
