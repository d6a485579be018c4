"""Detect the details of a frame that are small enough to fall between the points of a grid.

They are extrema of a Laplacian pyramid of its colors, which are whitened so that a marker of a rare
color ranks above strong texture. A detail that has a silhouette is a small object.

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
"""Value of `Details.index` at the pixels that belong to no detail."""

BLOB_RADIUS = 2
"""Radius of the blobs that a level of the pyramid responds to, in its pixels."""

MIN_DEVIATION = 2.0
"""Variation, in gray levels, that a level is assumed to have along any axis of its colors."""

MIN_BLOB_CONTRAST = MIN_CONTRAST / 3
"""Distance of a blob's color from its blurred surroundings, in gray levels."""

MAX_BLOBS = 1024
"""Number of the strongest blobs of a frame that are examined."""


@dataclass(frozen=True)
class Details:
    """The K details of a frame: the small objects and then the others, each by falling strength.

    Attributes:
        xy: (K, 2) centers in processing pixels.
        silhouettes: The silhouette of each small object, and None for each other detail.
        index: (H, W) the detail at each original pixel of the processed region, or `NO_DETAIL`.
    """

    xy: np.ndarray
    silhouettes: list[Silhouette | None]
    index: np.ndarray


def detect_details(video: OriginalFrames, frame: int) -> Details:
    """Detect the details in one frame of a loaded video.

    Each blob claims the free pixels of its silhouette, or else of a square around it. A blob whose
    center is already claimed is dropped.
    """
    region = video.region
    blob_centers, blob_radii = _find_blobs(video, frame)
    blob_silhouettes = find_silhouettes(video, frame, blob_centers)
    objects_first = sorted(range(len(blob_centers)), key=lambda k: blob_silhouettes[k] is None)

    index = np.full(region.extent, NO_DETAIL, np.int16)
    centers: list[np.ndarray] = []
    silhouettes: list[Silhouette | None] = []
    for blob in objects_first:
        silhouette = blob_silhouettes[blob]
        center = silhouette.xy if silhouette else blob_centers[blob]
        radius = silhouette.reach if silhouette else int(blob_radii[blob])
        x, y = center
        if index[int(y), int(x)] != NO_DETAIL:
            continue

        corner = (center - radius).clip(0).astype(int)
        left, top = corner
        square = index[top : top + 2 * radius + 1, left : left + 2 * radius + 1]
        claimed = square == NO_DETAIL
        if silhouette:
            claimed &= silhouette.contains(corner + pixel_centers(square.shape))
        square[claimed] = len(centers)
        centers.append(center)
        silhouettes.append(silhouette)

    xy = np.array(centers, np.float32).reshape(-1, 2)
    return Details(rescale(xy, region.extent, region.size), silhouettes, index)


def _find_blobs(video: OriginalFrames, frame: int) -> tuple[np.ndarray, np.ndarray]:
    """Return the centers (K, 2) and radii (K,) of the strongest blobs, in original pixels."""
    image: np.ndarray = video.read_colors(frame)
    centers = []
    radii = []
    strengths = []
    for level in range(1, video.num_levels):
        image = cv2.pyrDown(image).astype(np.float32)
        pixels, strength = _find_extrema(image)
        # The coarsest levels serve to find silhouettes; other blobs of their size have flow.
        radius = BLOB_RADIUS * 2 ** min(level, video.processing_level)
        centers.append(0.5 + 2**level * pixels)
        radii.append(np.full(len(pixels), radius))
        strengths.append(strength)

    strongest = np.argsort(-np.concatenate(strengths), kind="stable")[:MAX_BLOBS]
    return np.concatenate(centers)[strongest], np.concatenate(radii)[strongest]


def _find_extrema(image: np.ndarray) -> tuple[np.ndarray, np.ndarray]:
    """Return the (x, y) indices (K, 2) and strengths (K,) of the blobs in one level (h, w, 3).

    The strength is the squared Mahalanobis norm of the Laplacian, and is at least 1.
    """
    laplacian = image - cv2.GaussianBlur(image, (0, 0), BLOB_RADIUS)
    sample = laplacian[::2, ::2].reshape(-1, 3)
    covariance = sample.T @ sample / len(sample) + MIN_DEVIATION**2 * np.eye(3)
    whitening = np.linalg.inv(np.linalg.cholesky(covariance))
    whitened = cv2.transform(laplacian, whitening)
    strength = cv2.transform(np.square(whitened), np.ones((1, 3)))  # sums the channels

    threshold = cv2.dilate(strength, np.ones((5, 5), np.uint8)).clip(1)  # the local maximum
    peaks = np.argwhere(strength >= threshold)
    contrast = np.linalg.norm(laplacian[*peaks.T], axis=1)
    y, x = peaks[contrast > MIN_BLOB_CONTRAST].T
    return np.c_[x, y], strength[y, x]
