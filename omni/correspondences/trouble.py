"""Decide where flow alone does not track, so that the networks run only there.

Every few key frames, the points that move against the scene are chained a short way in both
directions. Each path is a vote in all cells that it passes: lost, or not. A connected region of
votes is one subject, which is judged by its own share, however small a part of the frame it is.

Plain surfaces lose no chains, because wrong flow is consistent on them. They are judged by having
flow although the camera rests, or by filling much of the frame. A subject on such a table is often
plain too, so its chains prove nothing either.

The decision for a frame reads only the key frames within `REACH_FRAMES` of it in its shot.

Shapes: N points, F frames, r x c cells; see `omni.storage.effort`. The video is of key frames.
"""

from collections.abc import Iterator, Sequence
from functools import lru_cache
from itertools import pairwise
from typing import NamedTuple

import numpy as np

from omni.correspondences.flow.chaining import LOOSE, STRICT, chain_flows
from omni.correspondences.flow.graph import FlowGraph
from omni.geometry.coords import inside, locate_pixels, pixel_centers, rescale
from omni.geometry.labels import dilate_square, erode_square, label_components, resize_nearest
from omni.preprocess.objects.motion import MotionDetector
from omni.preprocess.surfaces.splitting import find_disturbed_area
from omni.storage.effort import Need, plan_need_cells
from omni.storage.store import Store
from omni.storage.window import select_window

__all__ = ["REACH_FRAMES", "find_needs"]

PROBE_INTERVAL_FRAMES = 4
"""Distance between the frames in which points start."""

CHAIN_FRAMES = 8
"""Length of a chain in each direction."""

REACH_FRAMES = 2 * CHAIN_FRAMES
"""Distance from a frame to the farthest one that its decision reads."""

MAX_LOST_FRACTION = 0.25
"""Share of a subject's chains that may end without strict consistency. It is low, because the legs
of a walking animal are a small part of it."""

MAX_UNMASKED_FRACTION = 0.3
"""That share, above which lost points need a mask to stay with their subject."""

MAX_LOST_SCENE_FRACTION = 0.3
"""Share of the static scene's chains that may end without any consistency, as in a blurred pan or
behind a fence. Strict ones would be too few on a plain wall."""

MAX_PLAIN_FRACTION = 0.3
"""Plain part of a frame up to which flow fills it in from its surroundings, if the camera moves."""

MAX_CYCLE_ERROR_PX = 1.0
"""Forward-backward error beyond which a point has no match."""

MIN_SUBJECT_CELLS = 16
"""Area of a subject. Smaller objects get no mask, and are followed in the original frames."""

MIN_RELATIVE_AREA = 0.15
"""Its area relative to the largest one of the frame. It excludes shadows and errors of the flow."""

LINK_CELLS = 2
"""Half of the distance up to which votes belong to one subject."""

SCENE_SPACING_CELLS = 4
"""Spacing of the points on the static scene."""


class _Probe(NamedTuple):
    """The evidence from one frame.

    Attributes:
        frames: The F frames around it.
        cells: (F, N) flat index of the cell of each point that moves.
        chains: (N,) number of its chains that stay in view, from 0 to 2.
        lost: (N,) number of those that are lost.
        scene: Both numbers summed over the points of the static scene.
        disturbed: (r, c) mask of the plain area whose flow is in doubt.
        is_table: Whether there is one, and the camera is static.
    """

    frames: Sequence[int]
    cells: np.ndarray
    chains: np.ndarray
    lost: np.ndarray
    scene: tuple[int, int]
    disturbed: np.ndarray
    is_table: bool


def find_needs(store: Store, frames: Sequence[int]) -> Iterator[np.ndarray]:
    """Yield the (r, c) uint8 `Need` of each of some ascending frames.

    Args:
        store: Key frames with finished flow and consistency maps.
        frames: Frames to decide.
    """
    detector = MotionDetector(store)
    size = plan_need_cells(store.size)
    shots = store.shots

    @lru_cache(2 * REACH_FRAMES // PROBE_INTERVAL_FRAMES)
    def get_probe(shot: int, index: int) -> _Probe:
        own = np.flatnonzero(shots == shot).tolist()
        around = own[max(0, index - CHAIN_FRAMES) : index + CHAIN_FRAMES + 1]
        return _probe(store, detector, own[index], around)

    for t in frames:
        own = np.flatnonzero(shots == shots[t])
        if len(own) < 2:
            yield np.zeros(size, np.uint8)
            continue
        index = int(own.searchsorted(t))
        starts = range(min(PROBE_INTERVAL_FRAMES, len(own)) // 2, len(own), PROBE_INTERVAL_FRAMES)
        nearby = [k for k in range(index - CHAIN_FRAMES, index + CHAIN_FRAMES + 1) if k in starts]
        nearby.sort(key=lambda k: abs(k - index))
        yield _decide([get_probe(shots[t], k) for k in nearby], t, size)


def _probe(store: Store, detector: MotionDetector, t: int, frames: list[int]) -> _Probe:
    """Chain the points of frame `t` to both ends of the `frames` around it."""
    size = plan_need_cells(store.size)
    evidence = detector.measure(t)
    graph = FlowGraph(select_window(store, frames))
    start = frames.index(t)
    centers = rescale(pixel_centers(size), size, store.size)
    moving = resize_nearest(evidence.moving, size) > 0
    edges = resize_nearest(~np.asarray(evidence.smooth), size) > 0
    moving |= _find_unmatched(graph, start, centers, edges)
    is_used = np.zeros(size, bool)
    is_used[::SCENE_SPACING_CELLS, ::SCENE_SPACING_CELLS] = True
    is_used = moving | (is_used & ~dilate_square(moving, LINK_CELLS))
    moves = moving[is_used]
    xy = centers[is_used]

    levels = chain_flows(graph, np.full(len(xy), start), xy).level
    paths = np.repeat(xy[None], len(frames), axis=0)
    chains, lost = np.zeros((2, len(xy)), int)
    for way in range(start, len(frames)), range(start, -1, -1):
        for source, target in pairwise(way):
            paths[target], _ = graph.advect(source, target, paths[source])
        # Near an end of the shot, a short chain would make the subject seem easy.
        if len(way) > max(start, len(frames) - 1 - start) * 3 / 4:
            in_view = inside(paths[way], store.size).all(0)
            chains += in_view
            lost += in_view & (levels[way[-1]] < np.where(moves, STRICT, LOOSE))
    store.release()

    pixels = locate_pixels(rescale(paths[:, moves], store.size, size), size)
    disturbed = resize_nearest(find_disturbed_area(store, t), size) > 0
    is_table = evidence.has_static_camera and bool(disturbed.any())
    disturbed &= is_table or disturbed.mean() > MAX_PLAIN_FRACTION
    scene = int(chains[~moves].sum()), int(lost[~moves].sum())
    cells = np.ravel_multi_index(pixels, size)
    return _Probe(frames, cells, chains[moves], lost[moves], scene, disturbed, is_table)


def _find_unmatched(graph: FlowGraph, t: int, xy: np.ndarray, edges: np.ndarray) -> np.ndarray:
    """Return the areas (r, c) with `edges` whose points (r, c, 2) match in neither adjacent frame.

    Such a subject is too hard for flow even to show that it moves. What is merely covered or
    uncovered matches in one of them. An area at the border may just be passing through the view.
    """
    if not 0 < t < graph.num_frames - 1:
        return np.zeros_like(edges)
    unmatched = dilate_square(edges, 1)
    for other in t - 1, t + 1:
        moved, error = graph.advect(t, other, xy.reshape(-1, 2))
        unmatched &= ((error > MAX_CYCLE_ERROR_PX) & inside(moved, graph.size)).reshape(edges.shape)
    _, areas = label_components(dilate_square(erode_square(unmatched, 1), 1))
    return ~np.isin(areas, np.r_[0, areas[0], areas[-1], areas[:, 0], areas[:, -1]])


def _decide(probes: Sequence[_Probe], t: int, size: tuple[int, int]) -> np.ndarray:
    """Return the needs (r, c) of a frame, given the probes that reach it, nearest first."""
    by_probe = [probe.cells[probe.frames.index(t)] for probe in probes]
    cells = np.concatenate(by_probe)
    count, subjects = label_components(dilate_square(_mark(cells, size), LINK_CELLS))
    owners = subjects.ravel()[cells]
    # An error of the flow seldom lasts from one probe to the next.
    areas = np.sort([np.bincount(subjects.ravel()[own], minlength=count) for own in by_probe], 0)
    area = areas[-2:][0]
    chains = np.bincount(owners, np.concatenate([probe.chains for probe in probes]), count)
    lost = np.bincount(owners, np.concatenate([probe.lost for probe in probes]), count)
    is_subject = area >= max(MIN_SUBJECT_CELLS, MIN_RELATIVE_AREA * area.max())
    is_unstable = (lost > MAX_UNMASKED_FRACTION * chains) | any(probe.is_table for probe in probes)
    unstable = (is_subject & is_unstable)[subjects]
    troubled = unstable | (is_subject & (lost > MAX_LOST_FRACTION * chains))[subjects]
    scene_chains, scene_lost = np.sum([probe.scene for probe in probes], 0)
    troubled |= scene_lost > MAX_LOST_SCENE_FRACTION * scene_chains

    # Paths leave gaps where a subject stretches.
    nearest = erode_square(dilate_square(_mark(by_probe[0], size), 1), 1)
    needs = Need.MOVING * (nearest & is_subject[subjects]) + Need.TROUBLED * troubled
    return (needs + Need.UNSTABLE * unstable + Need.PLAIN * probes[0].disturbed).astype(np.uint8)


def _mark(cells: np.ndarray, size: tuple[int, int]) -> np.ndarray:
    mask = np.zeros(size, bool)
    mask.ravel()[cells] = True
    return mask
