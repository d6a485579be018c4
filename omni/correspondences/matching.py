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

TEMPLATE_RADIUS, SEARCH_RADIUS, SAMPLE_SPACING_PX = 3, 3, 2.0
"""Radius of a color patch and of the search for it, in samples, and the spacing of these."""

COLOR_TOLERANCE, CONTRAST_TOLERANCE = 4.0, 0.5
"""Color error up to which a patch matches: gray levels, plus a fraction of its own contrast."""

MAX_ERROR_RATIO = 0.6
"""Ratio of that error to the lowest one three samples away, below which a patch is distinct."""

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
        self._side = float(sides.mean())
        self._pixels = centers.astype(int).T[::-1]
        self._grid = as_complex(centers / self._side)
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
        _, index = self._tree.query(xy, range(1, min(NUM_NEIGHBORS, len(matches)) + 1))
        offset = self._grid[index] - as_complex(xy / self._side)[:, None]
        goal = matches[index]
        prior = np.exp(-(np.abs(offset) ** 2) / 2)
        if self._labels is not None:
            same = self._labels[source, *self._pixels][index] == labels[:, None]
            prior *= np.where(same, 1, OTHER_LABEL_WEIGHT)
        prior *= is_match[index] / (prior.sum(1, keepdims=True) + 1e-9)
        shift = goal - offset
        factor = np.ones((len(xy), 1))
        votes = (prior[:, None] * _weight_inliers(shift[:, :, None] - shift[:, None])).sum(2)
        center = np.take_along_axis(shift, votes.argmax(1)[:, None], 1)
        for _ in range(3):  # reweighted least squares
            weight = prior * _weight_inliers(goal - center - factor * offset) + 1e-9
            u, v = (np.average(values, 1, weight, keepdims=True) for values in (offset, goal))
            products = weight * (offset - u).conj() * np.stack([goal - v, offset - u])
            factor = np.divide(*products.sum(2, keepdims=True) + RIDGE_PATCHES2)
            center = v - factor * u
        support = (prior * _weight_inliers(goal - center - factor * offset)).sum(1)
        return self._side * np.hstack([center.real, center.imag]), factor[:, 0], support

    def _match_patches(self, source: int, target: int) -> tuple[np.ndarray, np.ndarray]:
        """Return the best match (r * c,) of each patch, and whether it is mutual and distinct."""
        first, second = (decode_descriptors(self._descriptors[t]) for t in (source, target))
        similarity = first.reshape(len(first), -1).T @ second.reshape(len(second), -1)
        best = similarity.argmax(1)
        peak = similarity.max(1)
        distance = self._distances[best]
        mutual = self._distances[similarity.argmax(0)[best]]
        rival = (similarity * (distance > RIVAL_DISTANCE_PATCHES)).max(1)
        is_match = (mutual.diagonal() < 1.5) & (peak > np.fmax(MIN_SIMILARITY, rival + MIN_MARGIN))
        weight = np.exp((similarity - peak[:, None]) / MATCH_TEMPERATURE) * (distance < 1.5)
        return weight @ self._grid / weight.sum(1), is_match


def sample_templates(video: np.ndarray, points: FrameQueries) -> np.ndarray:
    """Return the color patches (N, S, 3) around points of a uint8 video."""
    offsets = _make_offsets(video[0], TEMPLATE_RADIUS, np.ones(1))[0]
    return sample_query_patches(video, points, offsets)


def search_templates(
    image: np.ndarray, templates: np.ndarray, xy: np.ndarray, factor: np.ndarray
) -> tuple[np.ndarray, np.ndarray, np.ndarray]:
    """Search an image for patches (N, S, 3) around positions (N, 2), turned by factors (N,).

    Returns:
        The positions (N, 2); how well (N,) the patches match, which is above 0 if they do and at
        most 1; and whether (N,) they match nowhere else nearby, unlike an edge or a flat patch.
    """
    tolerance = COLOR_TOLERANCE + CONTRAST_TOLERANCE * templates.std(1).mean(1)
    penalty = SHIFT_PENALTY / tolerance_scale(image.shape[:2])
    side = 2 * TEMPLATE_RADIUS + 1
    area = sample_colors(image, xy, _make_offsets(image, TEMPLATE_RADIUS + SEARCH_RADIUS, factor))
    area = area.reshape(len(xy), side + 2 * SEARCH_RADIUS, -1)
    windows = sliding_window_view(area, (side, 3 * side), (1, 2))[:, :, ::3]
    error = _compare_patches(windows.reshape(len(xy), -1, side * side, 3), templates)
    shifts = _make_offsets(image, SEARCH_RADIUS, factor)
    best = np.arange(len(xy)), (error + penalty * length(shifts)).argmin(1)
    xy = xy + shifts[best]
    lowest = error[best]
    samples = length(shifts - shifts[best][:, None]) / length(shifts[:, 1:2] - shifts[:, :1])
    rival = np.where(samples > 2.5, error, np.inf).min(1)
    rows = np.flatnonzero(lowest < 1.5 * tolerance)  # no fraction of a sample can save the others
    offsets, ring = (_make_offsets(image, radius, factor[rows]) for radius in (TEMPLATE_RADIUS, 1))
    for step in (ring / 2, ring / 4, ring / 8):
        patches = sample_colors(image, xy[rows, None] + step, offsets)
        error = _compare_patches(patches, templates[rows])
        best = np.arange(len(rows)), (error + penalty * length(step)).argmin(1)
        xy[rows] = xy[rows] + step[best]
        lowest[rows] = error[best]
    return xy, 1 - lowest / tolerance, lowest + 1 < MAX_ERROR_RATIO * (rival + 1)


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
    return 1 / (1 + (np.abs(residual) / INLIER_PATCHES) ** 4)
