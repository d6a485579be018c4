"""Fuse the motion of tracks, the motion field and chained flows between two frames.

Each proposes a position for every pixel, weighted by its photometric error. Only proposals near the
weighted mode are averaged, which keeps motion boundaries sharp. Tracks are extrapolated with a
locally affine model, as in EpicFlow (Revaud et al., 2015).

An anchor is a grid point that the full tracker has tracked, and from which nearby pixels are
interpolated.

Shapes: N pixels, M tracks, K proposals per pixel. Positions are in processing pixels.
"""

from collections.abc import Iterable
from dataclasses import dataclass

import numpy as np
from scipy.spatial import cKDTree
from scipy.special import logit

from omni.geometry.coords import REFERENCE_SIDE_PX, inside
from omni.runtime.progress import progress_bar
from omni.tracking.appearance import compute_path_color_error
from omni.tracking.predictor import TrackPredictor
from omni.tracking.selection.network import Selection
from omni.tracking.selection.nodes import make_node_grid

__all__ = ["Anchors", "MotionConsensus", "log_odds", "track_anchors"]

NUM_NEIGHBORS = 12
"""Number of nearest tracks used for the proposals of a pixel and the Jacobian of a track."""

MOTION_SIGMA_PX = 6.0
"""Spatial Gaussian sigma of a track's vote on motion, at a 256 px short side."""

VISIBILITY_SIGMA_PX = 2.0
"""Spatial Gaussian sigma of a track's vote on visibility, at a 256 px short side."""

AGREEMENT_SIGMA_PX = 1.0
"""Gaussian sigma of the distance within which two proposals support each other."""

MIN_CONFIDENCE = 0.25
"""Minimum weight of a track. For motion, the weight is the product of its two confidences."""

MAX_FLOW_GAPS = (2, 8, None)
"""Longest frame gap in each flow chain (None: unlimited). Short gaps handle rotation better;
long gaps drift less."""

FLOW_AVERAGING_WEIGHT = 0.3
"""Factor on the weight of flow proposals in the final average, because they drift."""

NOISE_GRAY_LEVELS = 2.0
"""Noise floor added to the photometric error before inverse-square weighting."""

FIELD_LOGIT_WEIGHT = 0.18
"""Weight of the field's prediction in the visibility logit, tuned on synthetic scenes. Color is
not a visibility cue, because shadows would count as occluders."""

TRACK_LOGIT_WEIGHT = 0.75
"""Weight of the visibility of neighboring tracks in the visibility logit."""

DENSITY_LOGIT_WEIGHT = 1.2
"""Weight of the log density of neighboring tracks in the visibility logit."""

DENSITY_FLOOR = 0.05
"""Track density added everywhere to keep the logarithm finite."""

NEUTRAL_DENSITY = 0.3
"""Track density at which a pixel is equally likely to be visible or occluded."""

MAX_DENSITY = 1.5
"""Track density of the undeformed anchor grid."""

ANCHOR_BUDGET_FRAMES = 600
"""Limit on the number of anchor grids times the length of the video."""


@dataclass(frozen=True)
class Anchors:
    """Tracks of all grid nodes of one frame.

    Attributes:
        frame: Query frame of the anchors.
        selected: Smoothed positions and confidence of each anchor in every frame.
    """

    frame: int
    selected: Selection


def track_anchors(predictor: TrackPredictor, frames: Iterable[int]) -> list[Anchors]:
    """Track the anchors of the given frames, or of an even subset that fits the budget."""
    grid, anchors = make_node_grid(predictor.size)[0].reshape(-1, 2), []
    count = max(1, ANCHOR_BUDGET_FRAMES // predictor.num_frames)
    for group in filter(len, np.array_split(sorted(set(frames)), count)):
        frame = int(group[len(group) // 2])
        with progress_bar("anchors", len(grid), unit="tracks") as bar:
            selected = predictor.select(predictor.region.make_queries(frame, grid), bar.update)
        anchors.append(Anchors(frame, selected))
    return anchors


class MotionConsensus:
    """Refinement of an initial motion estimate between two frames.

    Args:
        predictor: Track predictor that provides the frames and flows.
        anchors: Dense tracks that start in one frame, ideally the source frame.
        target: Index of the frame that contains the query pixels.
        source: Index of the frame in which they are located.
    """

    def __init__(self, predictor: TrackPredictor, anchors: Anchors, target: int, source: int):
        self._predictor, self._target, self._source = predictor, target, source
        tracks, scale = anchors.selected, min(predictor.size) / REFERENCE_SIDE_PX
        target_xy, confidence = tracks.xy[:, target], tracks.confidence[:, target]
        self._anchored_in_source = anchors.frame == source
        weight = tracks.visibility[:, target] if self._anchored_in_source else confidence
        visible = weight > MIN_CONFIDENCE
        self._visible_tracks = _WeightedPoints(
            target_xy[visible], weight[visible], VISIBILITY_SIGMA_PX * scale
        )
        self._visibility = tracks.visibility[visible, source]
        confidence = confidence * tracks.confidence[:, source]
        reliable = confidence > MIN_CONFIDENCE
        self._reliable_tracks = _WeightedPoints(
            target_xy[reliable], confidence[reliable], MOTION_SIGMA_PX * scale
        )
        self._motion = tracks.xy[reliable, source] - target_xy[reliable]
        self._jacobians = self._reliable_tracks.fit_jacobians(self._motion)
        self._scale = np.sqrt(np.abs(np.linalg.det(np.eye(2) + self._jacobians))).clip(max=1)

    def correct(
        self, points: np.ndarray, estimate: np.ndarray, visibility: np.ndarray
    ) -> tuple[np.ndarray, np.ndarray]:
        """Refine the positions and visibility of target pixels in the source frame.

        Args:
            points: (N, 2) positions in the target frame.
            estimate: (N, 2) initial positions in the source frame.
            visibility: (N,) initial probabilities of being visible in the source frame.

        Returns:
            Positions (N, 2) and visibility logits (N,) in the source frame.
        """
        flow_graph = self._predictor.flow_graph
        flows = [
            flow_graph.compose(self._target, self._source, points, gap) for gap in MAX_FLOW_GAPS
        ]
        flow_weights = np.stack(
            [certainty * inside(xy, flow_graph.size) for xy, certainty in flows]
        )
        neighbors, weight = self._reliable_tracks.find_neighbors(points)
        offset, jacobians = points - self._reliable_tracks.xy[neighbors], self._jacobians[neighbors]
        track_proposals = points + self._motion[neighbors]
        track_proposals += (
            offset[..., :1] * jacobians[..., 0, :] + offset[..., 1:] * jacobians[..., 1, :]
        )
        proposals = np.concatenate(
            [track_proposals, [estimate, *(xy for xy, _ in flows)]], dtype=np.float32
        )
        weight = np.concatenate([weight, [np.ones(len(points))], flow_weights], dtype=np.float32)
        weight /= (NOISE_GRAY_LEVELS + self._compute_photometric_error(points, proposals)) ** 2
        weight *= _compute_mode_agreement(proposals, weight)
        weight[-len(MAX_FLOW_GAPS) :] *= FLOW_AVERAGING_WEIGHT
        source_xy = np.einsum("kn,knd->nd", weight / weight.sum(0), proposals)
        # Tracks are sparser on surfaces that appear larger than in the source frame.
        scale = np.median(self._scale[neighbors], axis=0) if len(neighbors) else 1.0
        return source_xy, FIELD_LOGIT_WEIGHT * log_odds(visibility) + self._estimate_visibility(
            points, scale
        )

    def _estimate_visibility(self, points: np.ndarray, scale: np.ndarray | float) -> np.ndarray:
        """Estimate (N,) logits that (N, 2) target points are visible in the source frame.

        Tracks that start in the source frame cover all of it, so a pixel that none reaches is
        occluded there (the range map of Wang et al., "Occlusion Aware Unsupervised Learning of
        Optical Flow", 2018). Tracks from other frames vote with their own visibility. `scale` (N,)
        is the local size of the surface in the source relative to the target.
        """
        neighbors, weight = self._visible_tracks.find_neighbors(points, scale)
        if self._anchored_in_source:
            return DENSITY_LOGIT_WEIGHT * np.log(
                (np.minimum(weight.sum(0), MAX_DENSITY) + DENSITY_FLOOR) / NEUTRAL_DENSITY
            )
        visible_weight = (weight * self._visibility[neighbors]).sum(0)
        return TRACK_LOGIT_WEIGHT * log_odds(
            (visible_weight + DENSITY_FLOOR) / (weight.sum(0) + 2 * DENSITY_FLOOR)
        )

    def _compute_photometric_error(self, points: np.ndarray, proposals: np.ndarray) -> np.ndarray:
        """Return (K, N) gray-level errors between (N, 2) points and their (K, N, 2) proposals."""
        paths, frames = proposals.swapaxes(0, 1)[:, :, None], np.full(len(points), self._target)
        source = np.array([self._source])
        return compute_path_color_error(self._predictor.frames, paths, source, points, frames).T


def log_odds(probability: np.ndarray) -> np.ndarray:
    """Convert probabilities to logits, clipping them so that the result is finite."""
    return logit(np.clip(probability, 1e-3, 1 - 1e-3))


class _WeightedPoints:
    """Spatial index of (M, 2) points whose (M,) weights have a Gaussian falloff in pixels."""

    def __init__(self, xy: np.ndarray, weight: np.ndarray, sigma: float):
        self.xy, self._weight, self._sigma, self._tree = xy, weight, sigma, cKDTree(xy)

    def find_neighbors(
        self, points: np.ndarray, scale: np.ndarray | float = 1.0
    ) -> tuple[np.ndarray, np.ndarray]:
        """Return the (K, N) indices and weights of the nearest neighbors of (N, 2) points.

        Distances are multiplied by `scale` (N,) before weighting. K is at most M.
        """
        distance, neighbors = (
            np.transpose(v)[: len(self.xy)] for v in self._tree.query(points, NUM_NEIGHBORS)
        )
        return neighbors, np.exp(-0.5 * (scale * distance / self._sigma) ** 2) * self._weight[
            neighbors
        ]

    def fit_jacobians(self, motion: np.ndarray) -> np.ndarray:
        """Fit the (M, 2, 2) spatial derivatives of the points' (M, 2) motion.

        Iterative reweighting suppresses neighbors that lie on other surfaces.
        """
        neighbors = self.find_neighbors(self.xy)[0].T
        offset, change = self.xy[neighbors] - self.xy[:, None], motion[neighbors] - motion[:, None]
        jacobians = np.zeros((len(neighbors), 2, 2), np.float32)
        ridge = 2 * np.eye(2, dtype=np.float32)
        for tolerance in (4, 2, 1):
            residuals = np.moveaxis(change - offset @ jacobians, -1, 0) / tolerance
            weighted = (_compute_agreement(residuals)[..., None] * offset).mT
            jacobians = np.linalg.solve(weighted @ offset + ridge, weighted @ change)
        return jacobians


def _compute_mode_agreement(proposals: np.ndarray, weight: np.ndarray) -> np.ndarray:
    """Return the (K, N) agreement of weighted (K, N, 2) proposals with the best-supported one."""
    xy, support = np.ascontiguousarray(np.moveaxis(proposals, -1, 0)), weight.copy()
    for k in range(1, len(weight)):
        agreement = _compute_agreement(xy[:, :k] - xy[:, k : k + 1])
        support[:k] += weight[k] * agreement
        support[k] += (weight[:k] * agreement).sum(0)
    return _compute_agreement(xy - np.take_along_axis(xy, support.argmax(0)[None, None], 1))


def _compute_agreement(difference: np.ndarray) -> np.ndarray:
    """Convert (2, ...) differences between proposals to Gaussian weights (...)."""
    x, y = difference
    return np.exp((x * x + y * y) * np.float32(-0.5 / AGREEMENT_SIGMA_PX**2))
