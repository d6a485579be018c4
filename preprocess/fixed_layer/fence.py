"""Find the pixels that wires or bright dots hide, which no gain or offset can restore.

The scene is filled in there. Points on a wire rest, unlike those under a projected dot. Neither
applies to a sensor's pattern or to the cladding of a fiber bundle, which leave no wide gaps.
"""

from collections.abc import Sequence

import cv2
import numpy as np
from scipy import ndimage

from omni.geometry.labels import label_components, resize_nearest
from omni.io.video.source import VideoSource
from omni.preprocess.fixed_layer.regular import find_regular_pattern
from omni.preprocess.fixed_layer.samples import (
    BLUR_SIGMA_PX,
    MAX_SIDE_PX,
    SPECK_WINDOW_PX,
    blur,
    read_samples,
    remove_specks,
    to_gray,
)
from omni.storage.results import ArrayFile
from omni.storage.store import Store

__all__ = ["fill_hidden", "find_hidden", "find_wires", "read_fence", "write_fence"]

MIN_CONTRAST_GRAY_LEVELS = 16
"""Difference between a wire and the scene around it, in the mean frame."""

MIN_WIRE_PIXELS = 100
"""Area of the smallest connected piece of a fence."""

MAX_TRANSMISSION = 0.7
"""Part of the scene's change over time that such a piece shows, with its blurred edges."""

MIN_GAP_PX = 5
"""Diameter of the gaps between wires. The cores of fibers are smaller."""

MIN_OPEN_FRACTION = 0.3
"""Part of a fence that such gaps fill."""

MIN_SCENE_CHANGE_GRAY_LEVELS = 1.0
"""Median standard deviation over time below which the scene rests, with specks of its own."""

MIN_DOT_GAPS_FRACTION = 0.6
"""Part of a field of dots that they fill. The pixels of a noisy sensor leave far less."""


def find_hidden(images: Sequence[np.ndarray]) -> np.ndarray:
    """Return the mask (h, w) of the wires in uint8 RGB samples, or else of scattered dots."""
    if (wires := find_wires(images)).any() or find_regular_pattern(images):
        return wires
    grays = np.array(list(map(to_gray, images)))
    scenes = np.array(list(map(remove_specks, grays)))
    if np.median(scenes.std(0)) < MIN_SCENE_CHANGE_GRAY_LEVELS:
        return wires
    dots = (grays - scenes).min(0) > MIN_CONTRAST_GRAY_LEVELS / 2
    has_gaps = _find_gaps(dots).mean() > MIN_DOT_GAPS_FRACTION
    return cv2.medianBlur(dots.view(np.uint8), 3).view(bool) & has_gaps


def find_wires(images: Sequence[np.ndarray]) -> np.ndarray:
    """Return the mask (h, w) of the wires in uint8 RGB samples of a video."""
    grays = np.array(list(map(to_gray, images)))
    mean, change = grays.mean(0), grays.std(0)
    scene, scene_change = (
        ndimage.median_filter(values, SPECK_WINDOW_PX) for values in (mean, change)
    )
    contrast = np.abs(mean - scene)
    is_core = contrast > cv2.dilate(contrast, np.ones((3, 3), np.uint8)) / 2
    stands_out = is_core & (contrast > MIN_CONTRAST_GRAY_LEVELS)

    openness = cv2.blur(_find_gaps(stands_out), (2 * SPECK_WINDOW_PX + 1,) * 2)

    # An edge of the scene that runs along its motion stands out too, but it changes.
    is_still = change < scene_change + 1
    _, pieces = label_components(stands_out & is_still)
    area, own, usual, opened = (
        np.bincount(pieces.ravel(), values.ravel())
        for values in (np.ones_like(mean), change, scene_change, openness)
    )
    is_wire = (area >= MIN_WIRE_PIXELS) & (own < MAX_TRANSMISSION * usual)
    return (is_wire & (opened > MIN_OPEN_FRACTION * area))[pieces] & (pieces > 0)


def _find_gaps(covered: np.ndarray) -> np.ndarray:
    """Return the wide gaps in a mask (h, w), as float32 ones among zeros."""
    disk = cv2.getStructuringElement(cv2.MORPH_ELLIPSE, (MIN_GAP_PX, MIN_GAP_PX))
    return cv2.morphologyEx((~covered).astype(np.float32), cv2.MORPH_OPEN, disk)


def fill_hidden(image: np.ndarray, hidden: np.ndarray) -> np.ndarray:
    """Return a uint8 RGB image whose hidden pixels (h, w), with their rims, show the scene."""
    if not hidden.any():
        return image
    cross = cv2.getStructuringElement(cv2.MORPH_CROSS, (3, 3))
    is_clear = cv2.dilate(hidden.view(np.uint8), cross)[..., None] == 0
    weight = np.repeat(is_clear + np.float32(1e-4), 3, -1)
    filled = blur(weight * image, BLUR_SIGMA_PX) / blur(weight, BLUR_SIGMA_PX)
    return np.where(is_clear, image, np.rint(filled).astype(np.uint8))


def write_fence(store: Store, frames_key: str, video: VideoSource) -> bool:
    """Save the wires of a video for the stored frames with some key; return whether it has any.

    Raises:
        OmniError: A frame cannot be decoded, or the file cannot be written.
    """
    wires = find_wires(read_samples(video, MAX_SIDE_PX)[0])
    _locate(store, frames_key).save({"mask": wires})
    return bool(wires.any())


def read_fence(store: Store) -> np.ndarray | None:
    """Return the mask (H, W) of a run's fence at the resolution of its region, if it has one."""
    if not store.meta("frames").get("fixed_layer"):
        return None
    store = next(iter(store.spans.values()), store)
    mask = _locate(store, store.keys["frames"]).load().get("mask")
    if mask is None or mask.ndim != 2 or not mask.any():
        return None
    return resize_nearest(mask.astype(np.uint8), store.region.extent) > 0


def _locate(store: Store, frames_key: str) -> ArrayFile:
    return ArrayFile(store.folder / "fence.npz", frames_key)
