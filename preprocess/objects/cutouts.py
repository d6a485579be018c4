"""Plan and render cutouts: videos that show one object on a uniform background.

Optical flow on an object is dragged along by the background and by occluders. A cutout removes
both, cancels most of the object's translation and scaling, and magnifies small objects.

Shapes: S frames of a cutout, h x w processing size.
"""

import zlib
from collections.abc import Callable

import cv2
import numpy as np
from scipy.ndimage import find_objects, gaussian_filter1d

from omni.geometry.coords import (
    REFERENCE_SIDE_PX,
    inside,
    pixel_centers,
    remap_image,
    rescale,
    tolerance_scale,
)
from omni.geometry.cutout import Cutout
from omni.storage.codec import decode_flow, unpack_consistency
from omni.storage.recipe import Recipe
from omni.storage.stage import FRAMES
from omni.storage.store import Store

__all__ = ["choose_cutout_side", "hash_cutout", "plan_cutouts", "make_cutout_renderer"]

MASK_MARGIN_PX = 2.0
"""Dilation of the mask, which preserves the object's outline, at a 256 px short side."""

CROP_FACTOR = 1.3
"""Side of the crop relative to the longer side of the object's bounding box."""

MAX_ZOOM = 4.0
"""Largest magnification of the processed frames."""

CENTER_SIGMA_FRAMES = 1.5
"""Gaussian smoothing of the crop's center."""

SIZE_SIGMA_FRAMES = 4.0
"""Gaussian smoothing of the crop's size."""

MIN_AREA_PX = 16
"""Area below which an object counts as absent from a frame, in processing pixels."""

MIN_FRAMES = 3
"""Number of frames below which an object gets no cutout."""

PROBE_GAP_FRAMES = 4
"""Frame gap at which the reliability of whole-frame flow on an object is measured."""

MIN_UNRELIABLE_FRACTION = 0.1
"""Fraction of an object's pixels whose whole-frame flow must be unreliable to justify a cutout."""

CONTEXT_FRAMES = 32
"""Frames that a cutout covers before its first difficult frame and after its last. Only queries in
its frames use it."""


MAX_LIGHT_RATIO = 2.2
"""Change of an object's brightness beyond which its cutout shows only its texture. The flow would
otherwise stop at the edge of a shadow. Turning and partial occlusion cause changes of up to 2."""

TEXTURE_RADIUS_PX = 5.0
"""Radius up to which a change of color is texture rather than light, at a 256 px short side."""


def choose_cutout_side(size: tuple[int, int]) -> int:
    """Return the side of the cutouts in pixels: 256, or less for a smaller processing `size`."""
    return min(REFERENCE_SIDE_PX, *size)


def plan_cutouts(store: Store, max_per_frame: int) -> list[Cutout]:
    """Choose the objects that whole-frame flow tracks worst, and a crop that follows each.

    Args:
        store: Store with finished flow, consistency maps and object labels.
        max_per_frame: Limit on the total length of all cutouts, in multiples of the video's length.

    Returns:
        At most one cutout per object and shot, in order of decreasing expected benefit.
    """
    if store.tracked_objects is None:
        return []
    unreliable, probed = _count_unreliable_pixels(store)
    candidates = []
    for (label, _), boxes in _find_boxes(store).items():
        frames = np.array(list(boxes))
        failures = unreliable[frames, label].sum()
        is_hard = failures >= MIN_UNRELIABLE_FRACTION * probed[frames, label].sum()
        has_gaps = frames[-1] - frames[0] >= len(frames)
        if len(frames) >= MIN_FRAMES and (is_hard or has_gaps):
            hard = unreliable[frames, label] > MIN_UNRELIABLE_FRACTION * probed[frames, label]
            kept = _select_frames(frames, hard)
            corners = np.array([boxes[t] for t in kept.tolist()])
            cutout = _fit_crop(label, kept, corners, choose_cutout_side(store.size))
            candidates.append((failures / len(frames), cutout))
    cutouts = []
    budget = max_per_frame * store.num_frames
    for _, cutout in sorted(candidates, key=lambda candidate: -candidate[0]):
        if len(cutout.frames) <= budget:
            cutouts.append(cutout)
            budget -= len(cutout.frames)
    return cutouts


def _select_frames(frames: np.ndarray, hard: np.ndarray) -> np.ndarray:
    """Trim an object's frames (S,) to the span around its occlusions and its `hard` (S,) frames."""
    gaps = np.flatnonzero(np.diff(frames) > 1)
    index = np.concatenate([np.flatnonzero(hard), gaps, gaps + 1])
    if not len(index):
        return frames
    return frames[max(index.min() - CONTEXT_FRAMES, 0) : index.max() + CONTEXT_FRAMES + 1]


def _find_boxes(store: Store) -> dict[tuple[int, int], dict[int, list[float]]]:
    """Return bounding boxes (x0, y0, x1, y1), indexed by (label, shot) and then by frame."""
    assert store.tracked_objects is not None
    boxes: dict[tuple[int, int], dict[int, list[float]]] = {}
    for t, (labels, shot) in enumerate(zip(store.tracked_objects, store.shots, strict=True)):
        for label, box in enumerate(find_objects(labels), 1):
            if box and np.count_nonzero(labels[box] == label) >= MIN_AREA_PX:
                y, x = box
                boxes.setdefault((label, shot), {})[t] = [x.start, y.start, x.stop, y.stop]
        store.release()
    return boxes


def _count_unreliable_pixels(store: Store) -> np.ndarray:
    """Count pixels whose flow is inconsistent or leaves their object, and all probed pixels.

    Returns:
        (2, T, 256) both counts by source frame and label.
    """
    objects = store.tracked_objects
    pairs = store.pairs
    assert objects is not None
    gaps = np.abs(pairs[:, 1] - pairs[:, 0])
    counts = np.zeros((2, store.num_frames, 256))
    for k in np.flatnonzero(gaps == gaps[gaps <= PROBE_GAP_FRAMES].max(initial=0)).tolist():
        source, target = pairs[k]
        step = store.flow.spacing[k]
        labels = objects[source, ::step, ::step]
        checks = unpack_consistency(store.consistency[k])
        ends = pixel_centers(store.size)[::step, ::step] + decode_flow(store.flow[k])
        x, y = np.moveaxis(ends - np.float32(0.5), -1, 0)
        strays = cv2.remap(objects[target], x, y, cv2.INTER_NEAREST) != labels
        failed = strays | (checks.error > store.meta("evidence")["threshold"])
        counts[0, source] += np.bincount(labels[failed], minlength=256)
        counts[1, source] += np.bincount(labels.ravel(), minlength=256)
        store.release()
    return counts


def _fit_crop(label: int, frames: np.ndarray, boxes: np.ndarray, side: int) -> Cutout:
    """Smooth bounding boxes (S, 4) into square crops that are resampled to `side` pixels."""
    span = np.arange(frames[0], frames[-1] + 1)

    def smooth(values: np.ndarray, sigma: float) -> np.ndarray:
        # Smoothing in video time keeps the crop on the object at both ends of an occlusion.
        filled = np.interp(span, frames, values)
        return gaussian_filter1d(filled, sigma, mode="nearest")[frames - frames[0]]

    low = boxes[:, :2]
    high = boxes[:, 2:]
    centers = np.stack([smooth(axis, CENTER_SIGMA_FRAMES) for axis in (low + high).T / 2], -1)
    extent = CROP_FACTOR * smooth((high - low).max(1), SIZE_SIGMA_FRAMES)
    extent = np.maximum(extent, side / MAX_ZOOM)
    return Cutout(label, frames, centers - extent[:, None] / 2, side / extent)


def hash_cutout(cutout: Cutout, store: Store) -> str:
    """Hash a cutout's frames, crops and masks, so that changes to other objects keep its flow."""
    assert store.tracked_objects is not None
    checksum = 0
    for t in cutout.frames:
        checksum = zlib.crc32((store.tracked_objects[t] == cutout.label).tobytes(), checksum)
        store.release()
    filters = ["texture"] if _changes_light(_average_colors(cutout, store)) else []
    return Recipe("cutout", (FRAMES,)).key(store.keys, None, cutout.to_json(), checksum, *filters)


def make_cutout_renderer(cutout: Cutout, store: Store) -> Callable[[int, np.ndarray], np.ndarray]:
    """Prepare a cutout's square uint8 RGB frames, with the object's mean color as background.

    If the light on the object changes strongly, its shading is removed.

    Args:
        cutout: Crop to render.
        store: Store of the whole video, with object labels.

    Returns:
        A function of an index into `cutout.frames`, and of that (H, W, 3) uint8 source frame.
    """
    side = choose_cutout_side(store.size)
    mean_colors = _average_colors(cutout, store)
    background = mean_colors.mean(0)
    changes_light = _changes_light(mean_colors)
    margin = max(1, round(MASK_MARGIN_PX * min(store.size) / REFERENCE_SIDE_PX))
    kernel = np.ones((2 * margin + 1,) * 2, np.uint8)

    def render(index: int, image: np.ndarray) -> np.ndarray:
        assert store.tracked_objects is not None
        t = cutout.frames[index]
        mask = cv2.dilate((store.tracked_objects[t] == cutout.label).astype(np.float32), kernel)
        xy = cutout.to_processing(pixel_centers((side, side)), index)
        alpha = remap_image(cv2.GaussianBlur(mask, (0, 0), margin / 2), xy)
        alpha = (alpha * inside(xy, store.size))[..., None]
        crop = store.region.crop(image)
        scale = cutout.zoom[index] * store.region.scale
        if scale < 1:  # interpolation alone would alias
            crop = cv2.GaussianBlur(crop, (0, 0), 0.5 * np.sqrt(scale**-2 - 1))
        in_crop = rescale(xy, store.size, store.region.extent)
        colors = remap_image(crop, in_crop, interpolation=cv2.INTER_CUBIC)
        if changes_light:
            radius = TEXTURE_RADIUS_PX * tolerance_scale(store.size) * cutout.zoom[index]
            colors = _remove_shading(colors, round(radius), background)
        store.release()
        return np.rint(alpha * colors + (1 - alpha) * background).astype(np.uint8)

    return render


def _changes_light(colors: np.ndarray) -> bool:
    """Return whether an object with some mean colors (S, 3) is both in the light and in shade."""
    dark, bright = np.percentile(colors.sum(1), (10, 90))
    return bool(bright > MAX_LIGHT_RATIO * dark)


def _remove_shading(image: np.ndarray, radius: int, color: np.ndarray) -> np.ndarray:
    """Return the fine texture of a uint8 RGB image, as if painted on a surface of one color (3,).

    Unlike a mean, a median keeps the edge of a shadow, which thus leaves no trace in the quotient.

    Source: Wang et al., "Self Quotient Image for Face Recognition", 2004.
    """
    shading = cv2.medianBlur(image, 2 * max(radius, 1) + 1)
    return (color * (image + 1.0) / (shading + 1.0)).clip(0, 255)


def _average_colors(cutout: Cutout, store: Store) -> np.ndarray:
    """Return the object's mean RGB color (S, 3) in each frame of its cutout."""
    assert store.tracked_objects is not None
    colors = []
    for t in cutout.frames:
        colors.append(store.frames[t][store.tracked_objects[t] == cutout.label].mean(0))
        store.release()
    return np.array(colors)
