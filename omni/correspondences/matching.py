"""Match points between distant frames without optical flow, by features and by color patches.

Sources: Rocco et al., "Neighbourhood Consensus Networks", 2018; the ratio test of Lowe,
"Distinctive Image Features from Scale-Invariant Keypoints", 2004.

Shapes: N points, C channels, r x c patches of the features, S samples of a color patch. Positions
are in processing pixels. A rotation and scale is a complex factor. `_PX` constants apply at a
256 px short side.
"""

import numpy as np
from numpy.lib.stride_tricks import sliding_window_view
from scipy.spatial import cKDTree

from omni.correspondences.appearance import sample_query_patches
from omni.correspondences.interface import FrameQueries
from omni.geometry.bilinear import sample_colors
from omni.geometry.coords import as_complex, length, pixel_centers, tolerance_scale
from omni.runtime.kernels import kernel
from omni.storage.codec import decode_descriptors

__all__ = ["FeatureMatcher", "sample_templates", "search_templates"]

MIN_SIMILARITY = 0.6
"""Cosine similarity of the features of two patches below which they do not match."""

MIN_MARGIN = 0.02
"""Similarity by which a match must exceed the best one elsewhere."""

RIVAL_DISTANCE_PATCHES = 2.5
"""Distance beyond which a similar patch shows that a match is ambiguous."""

ADJACENT_PATCHES = 1.5
"""Distance that includes a patch and its eight neighbors."""

MATCH_TEMPERATURE = 0.05
"""Loss of similarity that reduces a patch's weight in the position of a match by a factor of e."""

NUM_NEIGHBORS = 12
"""Number of patches around a point whose matches are fitted."""

OTHER_LABEL_WEIGHT = 0.2
"""Factor on the weight of a patch that lies on another object."""

INLIER_PATCHES = 0.6
"""Residual at which a match has half of its weight."""

RIDGE_PATCHES2 = 0.1
"""Variance of the offsets that pulls the fitted rotation and scale toward the identity."""

NUM_ITERATIONS = 3
"""Iterations of reweighted least squares in the fit to the matches."""

TEMPLATE_RADIUS = 3
"""Radius of a color patch, in samples."""

SEARCH_RADIUS = 3
"""Radius of the search for a color patch, in samples."""

SAMPLE_SPACING_PX = 2.0
"""Distance between the samples of a color patch."""

COLOR_TOLERANCE = 4.0
"""Color error, in gray levels, up to which a patch without contrast matches."""

CONTRAST_TOLERANCE = 0.5
"""Fraction of a patch's own contrast that is added to `COLOR_TOLERANCE`."""

MAX_REFINED_ERROR = 1.5
"""Color error, in tolerances, above which no shift by a fraction of a sample can save a match."""

RIVAL_DISTANCE_SAMPLES = 2.5
"""Distance from the best position of a color patch beyond which another position is a rival."""

MAX_ERROR_RATIO = 0.6
"""Ratio of a patch's color error to the error of its best rival, below which it is distinct."""

SHIFT_PENALTY = 0.05
"""Color error per pixel of a shift, which keeps a patch without texture in place."""


class FeatureMatcher:
    """Moves points between two frames by a robust fit to the matches of the patches around them.

    Each pair of frames is matched once.

    Args:
        descriptors: (T, C, r, c) encoded DINOv2 features.
        labels: (T, h, w) object labels, or None.
        size: Processing size (h, w).
    """

    def __init__(self, descriptors: np.ndarray, labels: np.ndarray | None, size: tuple[int, int]):
        self._descriptors = descriptors
        self._labels = labels
        shape = descriptors.shape[2:]
        sides = np.divide(size, shape)[::-1]
        centers = (pixel_centers(shape) * sides).reshape(-1, 2)
        self._patch_side = float(sides.mean())
        self._pixels = centers.astype(int).T[::-1]  # rows and columns
        self._grid = as_complex(centers / self._patch_side)
        self._distances = np.abs(self._grid[:, None] - self._grid)
        self._tree = cKDTree(centers)
        self._matches: dict[tuple[int, int], tuple[np.ndarray, np.ndarray]] = {}

    def move(
        self, source: int, target: int, xy: np.ndarray, labels: np.ndarray
    ) -> tuple[np.ndarray, np.ndarray, np.ndarray]:
        """Move points (N, 2) with object labels (N,) from the frame `source` to `target`.

        Returns:
            The positions (N, 2), the rotation and scale (N,), and the weighted fraction (N,) of the
            neighbors whose matches this similarity transform explains.
        """
        if (source, target) not in self._matches:
            self._matches[source, target] = self._match_patches(source, target)
        matches, is_match = self._matches[source, target]

        ranks = range(1, min(NUM_NEIGHBORS, len(matches)) + 1)
        _, neighbors = self._tree.query(xy, ranks)
        offset = self._grid[neighbors] - as_complex(xy / self._patch_side)[:, None]
        prior = np.exp(-(np.abs(offset) ** 2) / 2)
        if self._labels is not None:
            patch_labels = self._labels[source, *self._pixels]
            same_object = patch_labels[neighbors] == labels[:, None]
            prior *= np.where(same_object, 1, OTHER_LABEL_WEIGHT)
        # Neighbors without a match count in the total, so that they lower the support.
        prior *= is_match[neighbors] / (prior.sum(1, keepdims=True) + 1e-9)

        center, factor, support = _fit_similarity(offset, matches[neighbors], prior)
        return self._patch_side * np.hstack([center.real, center.imag]), factor[:, 0], support

    def _match_patches(self, source: int, target: int) -> tuple[np.ndarray, np.ndarray]:
        """Return the best match (r * c,) of each patch, and whether it is mutual and distinct."""
        first = decode_descriptors(self._descriptors[source])
        second = decode_descriptors(self._descriptors[target])
        similarity = first.reshape(len(first), -1).T @ second.reshape(len(second), -1)
        best = similarity.argmax(1)
        peak = similarity.max(1)
        distance = self._distances[best]

        returned = similarity.argmax(0)[best]
        is_mutual = self._distances[returned].diagonal() < ADJACENT_PATCHES
        rival = (similarity * (distance > RIVAL_DISTANCE_PATCHES)).max(1)
        is_distinct = peak > np.fmax(MIN_SIMILARITY, rival + MIN_MARGIN)

        # A soft argmax around the best patch locates the match to a fraction of a patch.
        is_adjacent = distance < ADJACENT_PATCHES
        weight = np.exp((similarity - peak[:, None]) / MATCH_TEMPERATURE) * is_adjacent
        return weight @ self._grid / weight.sum(1), is_mutual & is_distinct


def _fit_similarity(
    offset: np.ndarray, goal: np.ndarray, prior: np.ndarray
) -> tuple[np.ndarray, np.ndarray, np.ndarray]:
    """Fit `goal = center + factor * offset` robustly to the K neighbors of each point.

    Args:
        offset: (N, K) complex positions of the neighbors relative to the point, in patches.
        goal: (N, K) complex positions of their matches.
        prior: (N, K) weights of the neighbors.

    Returns:
        The complex center (N, 1) and factor (N, 1), and the total weight (N,) of the inliers.
    """
    # The fit starts from the translation on which most neighbors agree.
    shift = goal - offset
    votes = (prior[:, None] * _weight_inliers(shift[:, :, None] - shift[:, None])).sum(2)
    center = np.take_along_axis(shift, votes.argmax(1)[:, None], axis=1)
    factor = np.ones((len(offset), 1))

    for _ in range(NUM_ITERATIONS):
        weight = prior * _weight_inliers(goal - center - factor * offset) + 1e-9
        mean_offset = np.average(offset, axis=1, weights=weight, keepdims=True)
        mean_goal = np.average(goal, axis=1, weights=weight, keepdims=True)
        centered = offset - mean_offset
        products = weight * centered.conj() * np.stack([goal - mean_goal, centered])
        covariance, variance = products.sum(2, keepdims=True) + RIDGE_PATCHES2
        factor = covariance / variance
        center = mean_goal - factor * mean_offset

    support = (prior * _weight_inliers(goal - center - factor * offset)).sum(1)
    return center, factor, support


def sample_templates(video: np.ndarray, points: FrameQueries) -> np.ndarray:
    """Return the color patches (N, S, 3) around points of a uint8 video."""
    (offsets,) = _make_offsets(video[0], TEMPLATE_RADIUS, factor=np.ones(1))
    return sample_query_patches(video, points, offsets)


def search_templates(
    image: np.ndarray, templates: np.ndarray, xy: np.ndarray, factor: np.ndarray
) -> tuple[np.ndarray, np.ndarray, np.ndarray]:
    """Search an image for patches (N, S, 3) around positions (N, 2), rotated by factors (N,).

    Returns:
        The positions (N, 2); how well (N,) the patches match, which is above 0 if they do and at
        most 1; and whether (N,) they match nowhere else nearby, unlike an edge or a flat patch.
    """
    tolerance = COLOR_TOLERANCE + CONTRAST_TOLERANCE * templates.std(1).mean(1)
    penalty = SHIFT_PENALTY / tolerance_scale(image.shape[:2])

    error = _compare_shifted_patches(image, templates, xy, factor)
    shifts = _make_offsets(image, SEARCH_RADIUS, factor)
    best = np.arange(len(xy)), (error + penalty * length(shifts)).argmin(1)
    xy = xy + shifts[best]
    lowest = error[best]

    spacing = length(shifts[:, 1:2] - shifts[:, :1])
    samples_from_best = length(shifts - shifts[best][:, None]) / spacing
    rival = np.where(samples_from_best > RIVAL_DISTANCE_SAMPLES, error, np.inf).min(1)

    rows = np.flatnonzero(lowest < MAX_REFINED_ERROR * tolerance)
    offsets = _make_offsets(image, TEMPLATE_RADIUS, factor[rows])
    ring = _make_offsets(image, radius=1, factor=factor[rows])
    for step in (ring / 2, ring / 4, ring / 8):
        patches = sample_colors(image, xy[rows, None] + step, offsets)
        error = _compare_patches(patches, templates[rows])
        best = np.arange(len(rows)), (error + penalty * length(step)).argmin(1)
        xy[rows] = xy[rows] + step[best]
        lowest[rows] = error[best]

    quality = 1 - lowest / tolerance
    is_distinct = lowest + 1 < MAX_ERROR_RATIO * (rival + 1)
    return xy, quality, is_distinct


def _compare_shifted_patches(
    image: np.ndarray, templates: np.ndarray, xy: np.ndarray, factor: np.ndarray
) -> np.ndarray:
    """Return the errors (N, K) of templates at the K whole shifts within `SEARCH_RADIUS`."""
    side = 2 * TEMPLATE_RADIUS + 1
    area = sample_colors(image, xy, _make_offsets(image, TEMPLATE_RADIUS + SEARCH_RADIUS, factor))
    # Columns and channels share the last axis, so a window starts at every third value.
    area = area.reshape(len(xy), side + 2 * SEARCH_RADIUS, -1)
    windows = sliding_window_view(area, (side, 3 * side), axis=(1, 2))[:, :, ::3]
    return _compare_patches(windows.reshape(len(xy), -1, side * side, 3), templates)


@kernel
def _compare_patches(patches: np.ndarray, templates: np.ndarray) -> np.ndarray:
    """Return the mean absolute errors (N, K) of uint8 patches (N, K, S, 3) from templates."""
    errors = np.empty(patches.shape[:2], np.float32)
    for n in range(len(patches)):
        template = templates[n].reshape(-1)
        for k in range(patches.shape[1]):
            patch = patches[n, k].reshape(-1)
            total = np.int64(0)
            for s in range(len(patch)):
                total += abs(np.int32(patch[s]) - np.int32(template[s]))
            errors[n, k] = total / len(patch)
    return errors


def _make_offsets(image: np.ndarray, radius: int, factor: np.ndarray) -> np.ndarray:
    """Return the samples (N, S, 2) of squares that are rotated and scaled by factors (N,)."""
    ticks = np.arange(-radius, radius + 1) * SAMPLE_SPACING_PX * tolerance_scale(image.shape[:2])
    offsets = factor[:, None] * (ticks + 1j * ticks[:, None]).ravel()
    return offsets.astype(np.complex64)[..., None].view(np.float32)


def _weight_inliers(residual: np.ndarray) -> np.ndarray:
    """Return the robust weights, from 0 to 1, of complex residuals in patches."""
    return 1 / (1 + (np.abs(residual) / INLIER_PATCHES) ** 4)
