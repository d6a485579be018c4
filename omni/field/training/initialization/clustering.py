"""Find the clusters of tracks that each move by one sequence of homographies.

Motion hypotheses are grown from small groups of tracks, and those that together explain the most
tracks are kept, as in greedy facility location. Clusters follow motion rather than objects: a room
needs several planes.

Shapes: T frames, N tracks. Positions are in pixels at a 256 px short side.
"""

import numpy as np

from omni.field.training.initialization.homography import (
    MIN_HOMOGENEOUS_SCALE,
    apply_homographies,
    fit_homographies,
    to_matrices,
)
from omni.runtime.kernels import as_input, kernel

__all__ = ["cluster_tracks"]

HYPOTHESES_PER_CLUSTER = 5
"""Number of motion hypotheses, relative to the maximum number of clusters."""

SEED_TRACKS = 20
"""Number of tracks from which a hypothesis is grown."""

MIN_CLUSTER_TRACKS = 8
"""Number of tracks below which a hypothesis stops growing, and a cluster is dropped."""

MAX_FITTED_TRACKS = 200
"""Number of tracks to which a hypothesis is fitted at most."""

TOLERANCE_PX2_PER_FRAME = 0.28
"""Squared residual that halves a track's score, per frame since its query."""

MAX_DRIFT_FRAMES = 16
"""Frame gap beyond which the tolerance stops growing."""

INLIER_SCORE = 0.55
"""Score above which a track is used to grow a hypothesis."""

MEMBER_SCORE = 0.3
"""Score above which a track can be assigned to a cluster."""

MIN_GAIN_FRACTION = 0.0015
"""Increase of the mean score for which another cluster is added."""

SCORE_MARGIN = 0.05
"""Increase of a track's score that is ignored, so that noise does not split a plane."""

OTHER_OBJECT_FACTOR = 0.7
"""Factor on the score of a track on another segmented object; not 0, as masks can be wrong."""

REFINEMENTS = 3
"""Rounds of refitting, both when growing a hypothesis and after selecting the clusters."""

FULL_IMPORTANCE_FRAMES = 3
"""Weighted number of visible frames, apart from its query, from which a track counts fully."""

INLIER_IMPORTANCE = 0.5
"""Importance above which a track is used to grow a hypothesis."""

MEMBER_IMPORTANCE = 0.3
"""Importance above which a track can be assigned to a cluster."""

NOVELTY_DECAY = 0.3
"""Factor on a track's chance to start a hypothesis, each time that it is among the seed tracks."""

DISTANCE_PER_DRIFT = 8
"""Distance between two seed tracks that costs as much as one pixel of relative motion."""

BRIEF_OVERLAP_COST_PX = 5
"""Cost of two seed tracks that are visible together in one frame. It is divided by their frames."""

MIN_SEED_WEIGHT = 0.1
"""Weight in the start frame of a hypothesis below which a track is the last choice as a seed."""


def cluster_tracks(
    xy: np.ndarray, weight: np.ndarray, objects: np.ndarray, max_clusters: int, seed: int
) -> list[np.ndarray]:
    """Assign tracks to clusters.

    Args:
        xy: (T, 2, N) float32 track positions.
        weight: (T, N) weights in [0, 1], which are largest in each track's query frame.
        objects: (N,) label of the segmented object that each track starts on, or 0.
        max_clusters: Maximum number of clusters.
        seed: Seed of the random search.

    Returns:
        The ascending indices of the tracks of each cluster. Tracks that no cluster explains are
        left out. If no motion is found, all tracks form one cluster.
    """
    search = _MotionSearch(xy, weight, objects, np.random.default_rng(seed))
    scores = search.propose(HYPOTHESES_PER_CLUSTER * max_clusters)
    scores = search.select(scores, max_clusters)
    for _ in range(REFINEMENTS):
        scores = [search.score(members, iterations=5) for members in search.assign(scores)]

    return search.assign(scores) or [np.arange(len(objects))]


class _MotionSearch:
    """Scores motion hypotheses on all tracks; see `cluster_tracks` for the arguments.

    A hypothesis is represented by its scores (N,), which say how well it explains each track.

    Attributes:
        query_frames: (N,) frame in which each track has its largest weight.
        queries: (N, 2) positions in the query frames.
        tolerance: (T, N) squared residual that halves the score of a position.
        frame_weight: (T, N) fraction that each position contributes to the score of its track.
        importance: (N,) weight of each track as evidence for a motion, in [0, 1].
    """

    def __init__(
        self, xy: np.ndarray, weight: np.ndarray, objects: np.ndarray, rng: np.random.Generator
    ):
        self.xy = as_input(xy)
        self.weight = weight
        self.objects = objects
        self.rng = rng

        self.query_frames = weight.argmax(0)
        self.queries = xy[self.query_frames, :, np.arange(len(objects))]
        gap = np.abs(np.arange(len(xy))[:, None] - self.query_frames)
        self.tolerance = TOLERANCE_PX2_PER_FRAME * gap.clip(1, MAX_DRIFT_FRAMES).astype(np.float32)

        observed = np.ascontiguousarray(weight * (gap > 0))
        self.frame_weight = observed / (observed.sum(0) + 1e-6)
        # Any motion explains a track that is visible only briefly.
        enough_frames = min(FULL_IMPORTANCE_FRAMES, len(xy) / 4)
        self.importance = np.minimum(observed.sum(0) / enough_frames, 1)

    def score(self, members: np.ndarray, iterations: int) -> np.ndarray:
        """Fit a motion to the tracks `members`, and return every track's score (N,) in [0, 1]."""
        members = self.rng.permutation(members)[:MAX_FITTED_TRACKS]
        parameters = fit_homographies(self.xy[..., members], self.weight[:, members], iterations)
        homographies = to_matrices(parameters)

        to_plane = np.linalg.inv(homographies)[self.query_frames]
        canonical = apply_homographies(to_plane, self.queries[..., None])[..., 0]
        score = np.zeros(len(self.objects), np.float32)
        _add_scores(
            as_input(homographies, np.float32),
            as_input(canonical.T, np.float32),
            as_input(self.xy, np.float32),
            as_input(self.frame_weight, np.float32),
            as_input(self.tolerance, np.float32),
            MIN_HOMOGENEOUS_SCALE,
            score,
        )

        majority_label = np.bincount(self.objects[members]).argmax()
        return np.where(self.objects == majority_label, score, OTHER_OBJECT_FACTOR * score)

    def propose(self, count: int) -> list[np.ndarray]:
        """Grow up to `count` hypotheses around poorly explained tracks, and return their scores."""
        num_tracks = len(self.objects)
        best = np.zeros(num_tracks)
        novelty = np.ones(num_tracks)
        scores = []
        for _ in range(min(count, num_tracks // SEED_TRACKS + 1)):
            unexplained = 1 - best.clip(max=1)
            priority = self.importance * unexplained**3 * novelty + 1e-12
            track = self.rng.choice(num_tracks, p=priority / priority.sum())
            seed_tracks = self._find_similar(track)
            novelty[seed_tracks] *= NOVELTY_DECAY

            score = self._grow(seed_tracks)
            scores.append(score)
            best = np.maximum(best, score)
        return scores

    def select(self, scores: list[np.ndarray], count: int) -> list[np.ndarray]:
        """Greedily keep up to `count` hypotheses that increase the tracks' best scores the most."""
        best = np.full(len(self.objects), MEMBER_SCORE)
        selected: list[np.ndarray] = []
        while len(selected) < count:
            improvement = np.maximum(np.array(scores) - best - SCORE_MARGIN, 0)
            gain = (improvement * self.importance).mean(1)
            if gain.max() < MIN_GAIN_FRACTION:
                break
            selected.append(scores[gain.argmax()])
            best = np.maximum(best, selected[-1])
        return selected

    def assign(self, scores: list[np.ndarray]) -> list[np.ndarray]:
        """Return the tracks that each hypothesis explains best, omitting groups that are small."""
        # The threshold competes like a further hypothesis, whose tracks remain unassigned.
        threshold = np.where(self.importance > MEMBER_IMPORTANCE, MEMBER_SCORE, np.inf)
        winner = np.argmax([*scores, threshold], axis=0)
        groups = (np.flatnonzero(winner == k) for k in range(len(scores)))
        return [members for members in groups if len(members) >= MIN_CLUSTER_TRACKS]

    def _grow(self, seed_tracks: np.ndarray) -> np.ndarray:
        """Fit a motion to a few tracks, refit it to its inliers, and return its scores (N,)."""
        score = self.score(seed_tracks, iterations=1)
        for _ in range(REFINEMENTS):
            inliers = np.flatnonzero((score > INLIER_SCORE) & (self.importance > INLIER_IMPORTANCE))
            if len(inliers) < MIN_CLUSTER_TRACKS:
                break
            score = self.score(inliers, iterations=2)
        return score

    def _find_similar(self, track: int) -> np.ndarray:
        """Return the tracks that are near `track`, move like it, and are visible along with it."""
        frame = self.query_frames[track]
        covisible = self.weight * self.weight[:, track, None]
        offset = self.xy - self.xy[..., track, None]
        overlap = covisible.sum(0) + 0.01
        drift = (np.linalg.norm(offset - offset[frame], axis=1) * covisible).sum(0) / overlap
        distance = np.linalg.norm(offset[frame], axis=0)

        cost = distance / DISTANCE_PER_DRIFT + drift + BRIEF_OVERLAP_COST_PX / overlap
        is_occluded = self.weight[frame] < MIN_SEED_WEIGHT
        return np.lexsort([cost, is_occluded])[:SEED_TRACKS]  # visible tracks first, by cost


@kernel
def _add_scores(
    homographies: np.ndarray,
    points: np.ndarray,
    xy: np.ndarray,
    weight: np.ndarray,
    tolerance: np.ndarray,
    min_divisor: float,
    score: np.ndarray,
) -> None:
    """Add to `score` (N,) how well homographies (T, 3, 3) of points (2, N) predict their tracks.

    Each position of `xy` (T, 2, N) adds its `weight` (T, N), times a Cauchy function of its
    squared residual relative to its `tolerance` (T, N).
    """
    for t in range(len(homographies)):
        m = homographies[t]
        for n in range(len(score)):
            u, v = points[0, n], points[1, n]
            divisor = max(m[2, 0] * u + m[2, 1] * v + m[2, 2], np.float32(min_divisor))
            dx = (m[0, 0] * u + m[0, 1] * v + m[0, 2]) / divisor - xy[t, 0, n]
            dy = (m[1, 0] * u + m[1, 1] * v + m[1, 2]) / divisor - xy[t, 1, n]
            score[n] += weight[t, n] * tolerance[t, n] / (tolerance[t, n] + dx * dx + dy * dy)
