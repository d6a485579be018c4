"""Fill in the long tracks between key frames, from the flow of adjacent frames.

A position is a weighted mean of three paths. Two are the flow chains from both key frames, which
carry any shake and vibration. Each misses the track in the other key frame by a closure error. That
error is subtracted along a linear ramp, and the larger it is, the less weight the chain has. The
third, steady path moves at a constant speed once camera motion is removed, and fills in for hidden
points and for those on static surfaces, whose flow follows shadows.

A point is visible only where the frame itself shows its colors, because a thin occluder can pass it
between two key frames.

Shapes: M tracks, F frames from one key frame to the next. Positions are in processing pixels.
`_PX` constants apply at a 256 px short side.
"""

from itertools import pairwise
from typing import NamedTuple

import numpy as np

from omni.correspondences.flow.graph import FlowGraph
from omni.correspondences.imported.step import ImportedStep
from omni.correspondences.imported.verification import align_frames
from omni.correspondences.interface import MIN_SIGMA_PX, FrameQueries, Selection
from omni.correspondences.long_tracks import MAX_TRACKED_CONFIDENCE, MAX_VALUE_PX, LongTracks
from omni.correspondences.scene.analysis import SceneAnalysis
from omni.correspondences.scene.patches import read_bare_surfaces
from omni.correspondences.sources import Trait, has_trait
from omni.geometry.coords import inside, length, locate_pixels, tolerance_scale
from omni.io.tracks.api import Tracks
from omni.storage.store import Store

__all__ = ["STEADY_WEIGHT", "extend_to_key_frames", "fill_tracks"]

CLOSURE_PX = 1.0
"""Closure error at which the weight of a chain is halved."""

CLOSURE_GROWTH = 0.1
"""Growth of `CLOSURE_PX` per pixel that the track moves relative to the camera."""

STEADY_WEIGHT = 0.02
"""Weight of the path of constant speed. The weights of two perfect chains sum to about 1."""

STEP_SIGMA_PX = 0.1
"""Error of one step of a chain."""

CHAIN_OFFSET_PX = 2
"""Distance from the filled position at which the confidence of a chain is scaled by 1/e."""

COLOR_TOLERANCE = 1.5
"""Color error, in noise levels, at which a point is as likely occluded as not."""


class _Chain(NamedTuple):
    """Positions (M, F, 2), their weights (M, F), and the probability (M, F) of seeing the point."""

    xy: np.ndarray
    weight: np.ndarray
    confidence: np.ndarray

    def reverse(self) -> _Chain:
        """Return a view with the frames in the opposite order."""
        return _Chain(self.xy[:, ::-1], self.weight[:, ::-1], self.confidence[:, ::-1])


def fill_tracks(
    tracks: LongTracks, key_frames: np.ndarray, scene: SceneAnalysis, matches: Tracks | None = None
) -> LongTracks:
    """Return tracks in all frames from the first key frame to the last; key frames are unchanged.

    Args:
        tracks: Tracks in K key frames.
        key_frames: (K,) indices of the key frames in the video, without a cut between them.
        scene: Properties of the whole video.
        matches: Result of `extend_to_key_frames`, if the run has imported tracks.
    """
    frames = range(key_frames[0], key_frames[-1] + 1)
    key_index = np.interp(frames, key_frames, np.arange(len(key_frames)))
    nearest_key = np.rint(key_index).astype(int)
    filled = tracks.select_frames(nearest_key)

    # Each frame starts as a copy of its nearest key frame, and is overwritten through a view.
    key_columns = key_frames - frames.start
    for first, last in pairwise(key_columns.tolist()):
        if last - first > 1:
            interval = slice(first, last + 1)
            _fill_interval(filled.select_frames(interval), frames[interval], scene)
            scene.store.release()

    if matches is not None:
        step = ImportedStep(matches, scene.store, slice(frames.start, frames.stop))
        starts = key_columns[tracks.starts.numpy()]
        _follow_imported(filled, starts, key_columns, step)
        filled.visibility = filled.visibility.maximum(filled.confidence)
    return filled


def extend_to_key_frames(matches: Tracks, store: Store) -> Tracks:
    """Extend imported tracks along the flow to the key frames on both sides of their frames.

    Long tracks are computed in the key frames, which another tracker may have skipped.
    """
    keys = store.key_frames
    region = store.region
    graph = FlowGraph(store)
    covered = np.flatnonzero(np.isin(store.timeline.numbers, matches.timeline.numbers))
    between = np.setdiff1d(covered, keys)
    next_key = keys.searchsorted(between)
    enclosing_keys = np.union1d(keys[next_key - 1], keys[next_key])
    added = np.setdiff1d(enclosing_keys, covered)
    if not len(added):
        return matches

    tracks = align_frames(matches, store.timeline)
    for t in added.tolist():
        same_shot = between[store.shots[between] == store.shots[t]]
        source = int(same_shot[np.abs(same_shot - t).argmin()])
        start = region.to_processing(np.nan_to_num(tracks.tracks[:, source]))
        xy, error = graph.follow(source, t, start)
        seen = tracks.visible[:, source] & (error < CLOSURE_PX * tolerance_scale(store.size))
        tracks.tracks[seen, t] = region.to_original(xy[seen])
        tracks.visible[:, t] = seen
        tracks.sigma[seen, t] = tracks.sigma[seen, source]
    return tracks.select_times(np.union1d(covered, added))


def _fill_interval(tracks: LongTracks, frames: range, scene: SceneAnalysis) -> None:
    """Overwrite tracks in all `frames` except the first and the last, which are key frames."""
    xy = tracks.xy.numpy()
    sigma = tracks.sigma.numpy()
    confidence = tracks.confidence.numpy()
    visibility = tracks.visibility.numpy()
    camera = scene.camera
    graph = scene.flow_graph
    scale = tolerance_scale(scene.store.size)
    phase = np.linspace(0, 1, len(frames), dtype=np.float32)

    start = camera.stabilize(xy[:, [0]], frames[0])
    end = camera.stabilize(xy[:, [-1]], frames[-1])
    steady = camera.restore(start + phase[:, None] * (end - start), np.array(frames))

    end_if_static = camera.restore(start, np.array(frames[-1:]))
    travel = length(end_if_static - xy[:, -1:])
    tolerance = CLOSURE_PX * scale + CLOSURE_GROWTH * travel
    forward = _chain_flow(graph, frames, xy, confidence, tolerance)
    backward = _chain_flow(graph, frames[::-1], xy[:, ::-1], confidence[:, ::-1], tolerance)
    backward = backward.reverse()

    # Average the three paths. The steady one gets the weight that the chains leave.
    paths = np.array([forward.xy, backward.xy])
    weights = np.array([forward.weight, backward.weight])
    weights *= ~has_trait(tracks.source.numpy(), Trait.STATIONARY)
    weights /= STEADY_WEIGHT + weights.sum(0)
    mean = steady + (weights[..., None] * (paths - steady)).sum(0)
    squared_offsets = length(paths - mean) ** 2
    scatter = (weights * squared_offsets).sum(0)

    # The position is as trustworthy as in the worse key frame, at least. A point that only one of
    # them shows fades where its flow fails.
    before = confidence[:, :1]
    after = confidence[:, -1:]
    closeness = np.exp(-squared_offsets / (CHAIN_OFFSET_PX * scale) ** 2)
    by_flow = (np.array([forward.confidence, backward.confidence]) * closeness).max(0)
    trust = np.maximum(np.minimum(before, after), (by_flow + before + phase * (after - before)) / 2)
    is_uncovered = _measure_visibility(tracks, np.nan_to_num(mean), frames, scene)
    seen = trust * is_uncovered

    # Sigma leans toward the key frame that shows the point, and bulges like a Brownian bridge.
    end_weight = phase * (after + 1e-6) / (phase * after + (1 - phase) * before + 1e-6)
    inherited = (1 - end_weight) * sigma[:, :1] ** 2 + end_weight * sigma[:, -1:] ** 2
    bridge = (STEP_SIGMA_PX * scale) ** 2 * phase * (1 - phase) * (len(frames) - 1)
    variance = inherited + bridge + scatter

    # Results that are huge or NaN are not written, and their positions get no confidence.
    is_between = (phase > 0) & (phase < 1)
    usable = (length(mean) + np.sqrt(np.abs(variance)) < MAX_VALUE_PX) & is_between
    seen = seen.clip(0, MAX_TRACKED_CONFIDENCE) * inside(mean, scene.store.size)
    confidence[:, 1:-1] = np.where(usable, seen, 0)[:, 1:-1]
    shown = visibility[:, [0, -1]].min(1, keepdims=True) * is_uncovered
    visibility[:, 1:-1] = np.maximum(confidence, np.where(usable, shown, 0))[:, 1:-1]
    xy[usable] = mean[usable]
    sigma[usable] = np.sqrt(variance[usable])


def _measure_visibility(
    tracks: LongTracks, xy: np.ndarray, frames: range, scene: SceneAnalysis
) -> np.ndarray:
    """Return the probability (M, F) that positions (M, F, 2) look as in one of the key frames."""
    store = scene.store
    times = np.array(frames)
    confidence = tracks.confidence.numpy()[:, [0, -1]]
    errors = []
    for end in 0, -1:
        queries = FrameQueries(np.full(len(xy), frames[end]), xy[:, end])
        errors.append(scene.colors.compare(queries, xy[:, None], times)[:, 0])

    # A key frame that hides a point has the colors of its occluder.
    shows = confidence >= confidence.max(1, keepdims=True).clip(max=0.5)
    error = np.where(shows.T[..., None], errors, np.inf).min(0)
    # Colors that differ between both key frames, as reflections do, also change on the way.
    change = errors[0][:, -1] * shows.all(1)
    tolerance = np.hypot(COLOR_TOLERANCE, change)[:, None]
    visibility = 1 / (1 + (error / tolerance) ** 6)

    # The mask of a static surface has been fitted to the colors, and shows it in any light.
    is_stationary = has_trait(tracks.source.numpy(), Trait.STATIONARY)
    for column, t in enumerate(frames):
        on_surface = read_bare_surfaces(store, t)[locate_pixels(xy[:, column], store.size)] > 0
        visibility[on_surface & is_stationary[:, column], column] = 1
    return visibility


def _chain_flow(
    graph: FlowGraph, frames: range, xy: np.ndarray, confidence: np.ndarray, tolerance: np.ndarray
) -> _Chain:
    """Chain the flow from one key frame to the other, and bend the chains to end on their tracks.

    Args:
        graph: The stored flows.
        frames: Indices of the F frames, in the order of the chain.
        xy: (M, F, 2) positions of the tracks, which are known only at both ends.
        confidence: (M, F) confidence of these positions.
        tolerance: (M, 1) distance from the end of its track at which a chain has half its weight.
    """
    path = xy.copy()
    errors = np.zeros_like(confidence)
    for k, (source, target) in enumerate(pairwise(frames)):
        path[:, k + 1], errors[:, k + 1] = graph.advect(source, target, path[:, k])
    consistency = np.exp(-np.square(errors / tolerance_scale(graph.size)).cumsum(1))
    residual = path[:, -1:] - xy[:, -1:]
    closure = 1 / (1 + (length(residual) / tolerance) ** 4)

    # A hidden end is only a guess, so it neither bends the chain nor tests it. Cycle consistency
    # then weighs the chain instead. An end counts as fully seen from a confidence of 0.5.
    start_seen = (2 * confidence[:, [0]]).clip(0, 1)
    end_seen = (2 * confidence[:, [-1]]).clip(0, 1)
    phase = np.linspace(0, 1, len(frames), dtype=np.float32)
    return _Chain(
        xy=path - (end_seen * phase)[..., None] * residual,
        weight=start_seen * (end_seen * closure + (1 - end_seen) * consistency) * (1 - phase),
        confidence=confidence[:, :1] * consistency,
    )


def _follow_imported(
    tracks: LongTracks, starts: np.ndarray, key_columns: np.ndarray, step: ImportedStep
) -> None:
    """Correct tracks in place by imported ones, except in key frames.

    The position of each track in its frame `starts` (M,) serves as its query.
    """
    rows = np.flatnonzero(tracks.is_confident.any(1))
    own = {name: getattr(tracks, name).numpy() for name in ("xy", "sigma", "confidence", "source")}
    queries = FrameQueries(starts[rows], own["xy"][rows, starts[rows]])
    view = Selection(**own, visibility=own["confidence"].copy())
    refined = view.subset(rows)
    step.refine(queries, refined)
    refined.sigma = refined.sigma.clip(MIN_SIGMA_PX)
    refined.confidence = refined.confidence.clip(0, MAX_TRACKED_CONFIDENCE)

    usable = length(refined.xy) + refined.sigma < MAX_VALUE_PX
    usable[:, key_columns] = False
    view.update(rows, usable, refined)
