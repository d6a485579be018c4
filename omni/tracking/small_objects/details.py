"""Detect the details of a frame that are small enough to fall between the points of a grid.

They are extrema of a Laplacian pyramid of its colors, which are whitened so that a marker of a rare
color ranks above strong texture. Those with a silhouette are small objects.

Source: Lindeberg, "Feature Detection with Automatic Scale Selection", IJCV 1998.
"""

from dataclasses import dataclass

import cv2
import numpy as np

from omni.geometry.coords import pixel_centers, rescale
from omni.tracking.original_frames import OriginalFrames
from omni.tracking.small_objects.silhouettes import MIN_CONTRAST, Silhouette, find_silhouettes

__all__ = ["NO_DETAIL", "Details", "detect_details"]

NO_DETAIL = -1
"""Index of the pixels that belong to none."""

BLOB_RADIUS = 2
"""Radius of the blobs that a level of the pyramid responds to, in its pixels."""

MIN_DEVIATION = 2.0
"""Variation, in gray levels, that a level is assumed to have along any axis of its colors."""

MAX_BLOBS = 1024
"""Number of the strongest blobs of a frame that are examined."""


@dataclass(frozen=True)
class Details:
    """The K details of a frame: the small objects and then the others, each by falling strength.

    Attributes:
        xy: (K, 2) their centers in processing pixels.
        silhouettes: That of each, or None.
        index: (H, W) the detail at each original pixel of the processed region, or `NO_DETAIL`.
    """

    xy: np.ndarray
    silhouettes: list[Silhouette | None]
    index: np.ndarray


def detect_details(video: OriginalFrames, frame: int) -> Details:
    """Return the details of a loaded frame."""
    region = video.region
    xy, radii = _find_blobs(video, frame)
    index = np.full(region.extent, NO_DETAIL, np.int16)
    centers = list[np.ndarray]()
    kept = list[Silhouette | None]()
    blobs = zip(find_silhouettes(video, frame, xy), xy, radii.tolist(), strict=True)
    for silhouette, center, radius in sorted(blobs, key=lambda b: b[0] is None):
        center, radius = (silhouette.xy, silhouette.reach) if silhouette else (center, radius)
        if index[int(center[1]), int(center[0])] != NO_DETAIL:
            continue
        left, top = corner = (center - radius).clip(0).astype(int)
        owners = index[top : top + 2 * radius + 1, left : left + 2 * radius + 1]
        is_free = owners == NO_DETAIL
        if silhouette:
            is_free &= silhouette.contains(corner + pixel_centers(owners.shape))
        owners[is_free] = len(kept)
        centers.append(center)
        kept.append(silhouette)
    xy = np.array(centers, np.float32).reshape(-1, 2)
    return Details(rescale(xy, region.extent, region.size), kept, index)


def _find_blobs(video: OriginalFrames, frame: int) -> tuple[np.ndarray, np.ndarray]:
    """Return the centers (K, 2) and radii (K,) of the strongest blobs, in original pixels."""
    image: np.ndarray = video.read_colors(frame)
    blobs = []
    for level in range(1, video.processing_level + 3):
        image = cv2.pyrDown(image).astype(np.float32)
        difference = image - cv2.GaussianBlur(image, (0, 0), BLOB_RADIUS)
        sample = difference[::2, ::2].reshape(-1, 3)
        spread = np.linalg.cholesky(sample.T @ sample / len(sample) + MIN_DEVIATION**2 * np.eye(3))
        whitened = cv2.transform(difference, np.linalg.inv(spread))
        response = cv2.transform(np.square(whitened), np.ones((1, 3)))
        peaks = np.argwhere(response >= cv2.dilate(response, np.ones((5, 5), np.uint8)).clip(1))
        y, x = peaks[np.linalg.norm(difference[*peaks.T], axis=1) > MIN_CONTRAST / 3].T
        # The coarsest levels serve to find silhouettes; other blobs of their size have flow.
        radius = BLOB_RADIUS * 2 ** min(level, video.processing_level)
        blobs.append(np.c_[0.5 + 2**level * np.c_[x, y], np.full(len(x), radius), response[y, x]])
    table = np.concatenate(blobs)
    table = table[np.argsort(-table[:, 3], kind="stable")[:MAX_BLOBS]]
    return table[:, :2], table[:, 2].astype(int)
