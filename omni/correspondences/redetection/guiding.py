"""Lead hidden tracks through their matches, where no tracklet has taken over.

On a fast limb, flow fails within a few frames, and the path of a lost track is a poor guess. Even a
doubtful match is a better one. Between two matches, the track follows the flow from both for as
long as that is consistent.

Shapes: N points, T frames, P probe frames. Positions are in processing pixels.
"""

from itertools import pairwise

import numpy as np

from omni.correspondences.filling import STEADY_WEIGHT
from omni.correspondences.interface import (
    AGREEMENT_RADIUS_PX,
    CONFIDENCE_RADIUS_PX,
    FrameQueries,
    Selection,
)
from omni.correspondences.redetection.matches import (
    MIN_PROBABILITY,
    Matches,
    Probes,
)
from omni.correspondences.scene.analysis import SceneAnalysis
from omni.correspondences.sources import REDETECTED
from omni.geometry.coords import inside, length, tolerance_scale
from omni.geometry.gaps import bridge_gaps, find_known_neighbors

__all__ = ["guide_tracks"]


def guide_tracks(
    scene: SceneAnalysis,
    probes: Probes,
    entry: FrameQueries,
    tracks: Selection,
    matches: Matches,
    is_movable: np.ndarray,
) -> np.ndarray:
    """Move the hidden parts of tracks in place, wherever their matches are more probable.

    Args:
        scene: The frames of the tracks.
        probes: Frames of the tracks and of their matches.
        entry: The points from which the tracks were followed, in any frames of the video.
        tracks: Their tracks.
        matches: Their matches.
        is_movable: (N, T) mask of the positions that nothing but a lost flow chain supports.

    Returns:
        (N, T) variance of the matches from which each position stems, or 0.
    """
    size = scene.store.size
    is_seen = probes.find_sightings(entry, tracks)
    probability = probes.smooth(matches.probability, matches.is_searched)
    is_better = is_movable & ~is_seen & (probability > tracks.confidence)
    is_used = (is_better & (probability > MIN_PROBABILITY))[:, probes.columns]
    is_used &= matches.probability > 0
    variance = np.zeros_like(tracks.sigma)
    rows = np.flatnonzero(is_used.any(1))
    if not len(rows):
        return variance

    is_used = is_used[rows]
    own_xy = tracks.xy[rows]
    is_match = np.zeros(own_xy.shape[:2], bool)
    is_match[:, probes.columns] = is_used
    xy = own_xy.copy()
    xy[is_match] = matches.xy[rows][is_used]
    is_known = is_match | is_seen[rows]
    xy = _connect(scene, xy, is_known)
    is_confirmed = length(xy - own_xy) < CONFIDENCE_RADIUS_PX * tolerance_scale(size)
    xy[is_confirmed] = own_xy[is_confirmed]

    # A match says nothing about a frame to which no flow leads from its own, such as a flash frame.
    is_reached = scene.are_connected(probes.columns, np.arange(len(probes.span))).any(0)
    confidence = probability[rows] * (inside(xy, size) & is_reached)
    confidence = np.maximum(confidence, tracks.confidence[rows] * is_confirmed)
    match_sigma = np.zeros_like(confidence)
    match_sigma[is_match] = matches.sigma[rows][is_used]
    match_sigma = bridge_gaps(match_sigma[..., None], is_match)[..., 0]
    # Near a match, its error is the only one. Far from any, a position is as uncertain as it was.
    sigma = tracks.sigma[rows] * (probability[rows] <= MIN_PROBABILITY)

    taken = _find_next_to(is_match, is_known) & ~is_seen[rows] & is_movable[rows]
    taken &= is_better[rows] | (tracks.confidence[rows] < MIN_PROBABILITY)
    source = np.full(taken.shape, REDETECTED, np.uint8)
    tracks.update(rows, taken, Selection(xy, confidence, confidence, sigma, source))
    variance[rows] = np.square(match_sigma) * taken
    return variance


def _find_next_to(is_match: np.ndarray, is_known: np.ndarray) -> np.ndarray:
    """Return a mask (N, T) of the frames whose previous or next known position is a match."""
    rows = np.arange(len(is_known))[:, None]
    before, after = np.clip(find_known_neighbors(is_known), 0, is_known.shape[1] - 1)
    return is_match[rows, before] | is_match[rows, after]


def _connect(scene: SceneAnalysis, xy: np.ndarray, is_known: np.ndarray) -> np.ndarray:
    """Fill the gaps between the known (N, T) positions (N, T, 2), by the flow from both sides."""
    camera = scene.camera
    graph = scene.flow_graph
    times = np.arange(xy.shape[1])
    tolerance = AGREEMENT_RADIUS_PX * tolerance_scale(graph.size)
    steady = camera.restore(bridge_gaps(camera.stabilize(xy), is_known), times)
    total = STEADY_WEIGHT * steady
    total_weight = np.full(is_known.shape, STEADY_WEIGHT, np.float32)

    for order in times, times[::-1]:
        chain = steady[:, order[0]].copy()
        consistency, steps = np.zeros((2, len(xy)))
        for source, target in pairwise(order.tolist()):
            restarts = is_known[:, source]
            chain[restarts] = xy[restarts, source]
            consistency[restarts] = 1
            steps[restarts] = 0
            chain, error = graph.follow(source, target, chain)
            consistency /= 1 + (error / tolerance) ** 2
            steps += 1
            weight = consistency / steps**2  # the error of a chain grows with its length
            total[:, target] += weight[:, None] * chain
            total_weight[:, target] += weight
    return np.where(is_known[..., None], xy, total / total_weight[..., None])
