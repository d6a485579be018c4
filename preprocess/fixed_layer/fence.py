"""Find the pixels that a fixed layer covers entirely: the scene is filled in, and points rest.

A wire hides the scene, so its pixels hardly change while those between the wires do. A sensor's
pattern and projected dots hide nothing. Nor does the cladding of a fiber bundle, for a user, who
means the tissue. It differs from a fence in leaving only small parts of the image clear.
"""

from collections.abc import Sequence

import cv2
import numpy as np
from scipy import ndimage

from omni.geometry.labels import resize_nearest
from omni.io.video.source import VideoSource
from omni.preprocess.fixed_layer.samples import (
    BLUR_SIGMA_PX,
    MAX_SIDE_PX,
    blur,
    read_samples,
    to_gray,
)
from omni.storage.results import ArrayFile
from omni.storage.store import Store

__all__ = ["fill_wires", "find_wires", "read_fence", "write_fence"]

WINDOW_PX = 9
"""Side of the window whose median is the scene, because wires cover less than half of it."""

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


def find_wires(images: Sequence[np.ndarray]) -> np.ndarray:
    """Return the mask (h, w) of the wires in uint8 RGB samples of a video."""
    grays = np.array(list(map(to_gray, images)))
    mean, change = grays.mean(0), grays.std(0)
    scene, scene_change = (ndimage.median_filter(values, WINDOW_PX) for values in (mean, change))
    contrast = np.abs(mean - scene)
    is_core = contrast > cv2.dilate(contrast, np.ones((3, 3), np.uint8)) / 2
    stands_out = is_core & (contrast > MIN_CONTRAST_GRAY_LEVELS)

    disk = cv2.getStructuringElement(cv2.MORPH_ELLIPSE, (MIN_GAP_PX, MIN_GAP_PX))
    gaps = cv2.morphologyEx((~stands_out).view(np.uint8), cv2.MORPH_OPEN, disk)
    openness = cv2.blur(gaps.astype(np.float32), (2 * WINDOW_PX + 1,) * 2)

    # An edge of the scene that runs along its motion stands out too, but it changes.
    is_still = change < scene_change + 1
    _, pieces = cv2.connectedComponents((stands_out & is_still).view(np.uint8))
    area, own, usual, opened = (
        np.bincount(pieces.ravel(), values.ravel())
        for values in (np.ones_like(mean), change, scene_change, openness)
    )
    is_wire = (area >= MIN_WIRE_PIXELS) & (own < MAX_TRANSMISSION * usual)
    return (is_wire & (opened > MIN_OPEN_FRACTION * area))[pieces] & (pieces > 0)


def fill_wires(image: np.ndarray, wires: np.ndarray) -> np.ndarray:
    """Return a uint8 RGB image whose wires (h, w), with their edges, show the scene around them."""
    if not wires.any():
        return image
    cross = cv2.getStructuringElement(cv2.MORPH_CROSS, (3, 3))
    is_clear = cv2.dilate(wires.view(np.uint8), cross)[..., None] == 0
    weight = np.repeat(is_clear + np.float32(1e-4), 3, -1)
    filled = blur(weight * image, BLUR_SIGMA_PX) / blur(weight, BLUR_SIGMA_PX)
    return np.where(is_clear, image, np.rint(filled).astype(np.uint8))


def write_fence(store: Store, frames_key: str, video: VideoSource) -> None:
    """Save the wires of a video, for the stored frames with some key.

    Raises:
        OmniError: A frame cannot be decoded, or the file cannot be written.
    """
    _locate(store, frames_key).save({"mask": find_wires(read_samples(video, MAX_SIDE_PX)[0])})


def read_fence(store: Store) -> np.ndarray | None:
    """Return the mask (H, W) of a run's fence at the resolution of its region, if it has one."""
    if not store.meta("frames").get("fixed_layer"):
        return None
    mask = _locate(store, store.keys["frames"]).load().get("mask")
    if mask is None or mask.ndim != 2 or not mask.any():
        return None
    return resize_nearest(mask.astype(np.uint8), store.region.extent) > 0


def _locate(store: Store, frames_key: str) -> ArrayFile:
    return ArrayFile(store.folder / "fence.npz", frames_key)
