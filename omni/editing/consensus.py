"""The motion of pixels from one frame to another on which tracks, field and flows agree.

Each proposes a motion, with a weight that falls where the pixel would not look like itself. The one
with the most support wins, so that none is taken over across a motion border. Tracks propose by a
locally affine model, as the matches of EpicFlow do (Revaud et al., 2015).

Letters: N pixels, M tracks, K proposals for each pixel. Positions are processing pixels.
"""

import numpy as np
from scipy.spatial import cKDTree
from scipy.special import logit

from omni.geometry.coords import REFERENCE_SIDE_PX, inside
from omni.tracking.anchors import Anchors
from omni.tracking.appearance import compute_path_color_error
from omni.tracking.predictor import TrackPredictor

__all__ = ["MotionConsensus", "log_odds"]

NUM_NEIGHBORS = 12
"""Tracks that propose a motion for each pixel, and that tell the gradient of a track's motion."""

MOTION_SIGMA_PX, VISIBILITY_SIGMA_PX = 6.0, 2.0
"""Distance over which their weight falls (Gaussian), for the motion and for whether a pixel is
seen; pixels at a short side of 256."""

AGREEMENT_SIGMA_PX = 1.0
"""Difference of motions that support each other (Gaussian), pixels."""

MIN_CONFIDENCE = 0.25
"""Least confidence of a track that is asked, and least product of its confidence in both frames."""

MAX_FLOW_GAPS = (2, 8, None)
"""Longest gap of the flows that are composed, None for any: short flows follow what turns, long
ones drift less. Where they are certain they have the weight of the field."""

FLOW_AVERAGING_WEIGHT = 0.3
"""Share of that weight with which they enter the mean of the motions that agree."""

NOISE_GRAY_LEVELS = 2.0
"""Weights fall with the square of the difference in colour, to which that of noise is added; grey
levels."""

FIELD_LOGIT_WEIGHT, TRACK_LOGIT_WEIGHT, DENSITY_LOGIT_WEIGHT = 0.18, 0.75, 1.2
"""Weights in the log-odds that a pixel is seen: of the field's, of those of the tracks around,
and of the logarithm of their density. They began as a logistic regression on generated scenes; the
first, and EVEN, were then set by `benchmarks/warping.py`. Colours are left out, or a shadow would
hide what it falls on."""

DENSITY_FLOOR, NEUTRAL_DENSITY, MAX_DENSITY = 0.05, 0.3, 1.5
"""Densities of tracks: one that is added everywhere, one at even odds, and that of the anchors."""


class MotionConsensus:
    """Corrects the field's motion between two frames.

    Args:
        predictor: of the run, for its frames and flows.
        anchors: tracks of all points of a frame, best of the source.
        target: frame of the pixels, counted from 0.
        source: frame in which they are looked for.
    """

    def __init__(self, predictor: TrackPredictor, anchors: Anchors, target: int, source: int):
        self._predictor, self._target, self._source = predictor, target, source
        tracks, scale = anchors.selected, min(predictor.size) / REFERENCE_SIDE_PX
        here, confidence = tracks.xy[:, target], tracks.confidence[:, target]
        self._of_source = anchors.frame == source
        weight = tracks.visibility[:, target] if self._of_source else confidence
        shown = weight > MIN_CONFIDENCE
        self._shown = _WeightedPoints(here[shown], weight[shown], VISIBILITY_SIGMA_PX * scale)
        self._visibility = tracks.visibility[shown, source]
        confidence = confidence * tracks.confidence[:, source]
        both = confidence > MIN_CONFIDENCE
        self._followed = _WeightedPoints(here[both], confidence[both], MOTION_SIGMA_PX * scale)
        self._motion = tracks.xy[both, source] - here[both]
        self._gradient = self._followed.gradient(self._motion)
        self._scale = np.sqrt(np.abs(np.linalg.det(np.eye(2) + self._gradient))).clip(max=1)

    def correct(
        self, points: np.ndarray, estimate: np.ndarray, visibility: np.ndarray
    ) -> tuple[np.ndarray, np.ndarray]:
        """Positions (N, 2) in the source, and the log-odds (N,) that the pixels are seen there.

        Args:
            points: (N, 2) in the target.
            estimate: (N, 2) where the field has them in the source.
            visibility: (N,) its probability that they are seen there.
        """
        links = self._predictor.flow_graph
        flows = [links.compose(self._target, self._source, points, gap) for gap in MAX_FLOW_GAPS]
        certain = np.stack([certainty * inside(xy, links.size) for xy, certainty in flows])
        near, weight = self._followed.around(points)
        offset, gradient = points - self._followed.xy[near], self._gradient[near]
        moved = points + self._motion[near]
        moved += offset[..., :1] * gradient[..., 0, :] + offset[..., 1:] * gradient[..., 1, :]
        places = np.concatenate([moved, [estimate, *(xy for xy, _ in flows)]], dtype=np.float32)
        weight = np.concatenate([weight, [np.ones(len(points))], certain], dtype=np.float32)
        weight /= (NOISE_GRAY_LEVELS + self._unlike(points, places)) ** 2
        weight *= _compute_mode_agreement(places, weight)
        weight[-len(MAX_FLOW_GAPS) :] *= FLOW_AVERAGING_WEIGHT
        there = np.einsum("kn,knd->nd", weight / weight.sum(0), places)
        # On what has come closer since the source the tracks are further apart.
        scale = np.median(self._scale[near], axis=0) if len(near) else 1.0
        return there, FIELD_LOGIT_WEIGHT * log_odds(visibility) + self._seen(points, scale)

    def _seen(self, points: np.ndarray, scale: np.ndarray | float) -> np.ndarray:
        """Log-odds (N,) by the tracks that points (N, 2) are seen in the source, where what lies
        around them is `scale` (N,) times as large.

        Those of the source cover all that it shows, so it does not show where none arrives: the
        range map of Wang et al., "Occlusion Aware Unsupervised Learning of Optical Flow", 2018.
        Those of another frame tell only whether they are seen themselves.
        """
        near, weight = self._shown.around(points, scale)
        if self._of_source:
            return DENSITY_LOGIT_WEIGHT * np.log(
                (np.minimum(weight.sum(0), MAX_DENSITY) + DENSITY_FLOOR) / NEUTRAL_DENSITY
            )
        seen = (weight * self._visibility[near]).sum(0)
        return TRACK_LOGIT_WEIGHT * log_odds(
            (seen + DENSITY_FLOOR) / (weight.sum(0) + 2 * DENSITY_FLOOR)
        )

    def _unlike(self, points: np.ndarray, places: np.ndarray) -> np.ndarray:
        """Grey levels (K, N) between points (N, 2) and places (K, N, 2) in the source."""
        paths, frames = places.swapaxes(0, 1)[:, :, None], np.full(len(points), self._target)
        source = np.array([self._source])
        return compute_path_color_error(self._predictor.frames, paths, source, points, frames).T


def log_odds(probability: np.ndarray) -> np.ndarray:
    """Of probabilities of any shape, none of which is taken for certain."""
    return logit(np.clip(probability, 1e-3, 1 - 1e-3))


class _WeightedPoints:
    """Positions (M, 2) whose weights (M,) fall over a distance in pixels."""

    def __init__(self, xy: np.ndarray, weight: np.ndarray, reach: float):
        self.xy, self._weight, self._reach, self._tree = xy, weight, reach, cKDTree(xy)

    def around(
        self, points: np.ndarray, scale: np.ndarray | float = 1.0
    ) -> tuple[np.ndarray, np.ndarray]:
        """Indices and weights (K, N) of the nearest to points (N, 2), whose distances are
        multiplied by `scale` (N,); K is at most M.
        """
        distance, near = (
            np.transpose(v)[: len(self.xy)] for v in self._tree.query(points, NUM_NEIGHBORS)
        )
        return near, np.exp(-0.5 * (scale * distance / self._reach) ** 2) * self._weight[near]

    def gradient(self, motion: np.ndarray) -> np.ndarray:
        """Derivatives (M, 2, 2) of their motion (M, 2) by x and y, by reweighted least squares:
        neighbours on other surfaces count less with every round.
        """
        near = self.around(self.xy)[0].T
        offset, change = self.xy[near] - self.xy[:, None], motion[near] - motion[:, None]
        gradient, ridge = np.zeros((len(near), 2, 2), np.float32), 2 * np.eye(2, dtype=np.float32)
        for tolerance in (4, 2, 1):
            missed = np.moveaxis(change - offset @ gradient, -1, 0) / tolerance
            weighted = (_compute_agreement(missed)[..., None] * offset).mT
            gradient = np.linalg.solve(weighted @ offset + ridge, weighted @ change)
        return gradient


def _compute_mode_agreement(places: np.ndarray, weight: np.ndarray) -> np.ndarray:
    """(K, N) of places (K, N, 2) with the one that all support most, by their weights (K, N)."""
    xy, support = np.ascontiguousarray(np.moveaxis(places, -1, 0)), weight.copy()
    for k in range(1, len(weight)):
        alike = _compute_agreement(xy[:, :k] - xy[:, k : k + 1])
        support[:k] += weight[k] * alike
        support[k] += (weight[:k] * alike).sum(0)
    return _compute_agreement(xy - np.take_along_axis(xy, support.argmax(0)[None, None], 1))


def _compute_agreement(difference: np.ndarray) -> np.ndarray:
    """Weight (...) by which motions that differ by so much (2, ...) support each other."""
    x, y = difference
    return np.exp((x * x + y * y) * np.float32(-0.5 / AGREEMENT_SIGMA_PX**2))
