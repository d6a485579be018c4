"""Fill in the long tracks between key frames, from the flow of adjacent frames.

A position is a weighted mean of three paths. Two are the flow chains from both key frames, which
carry any shake and vibration. Each is bent to end where the track does, and counts by how little
that takes. The third moves at a constant speed relative to the camera, for hidden points.

Shapes: M tracks, F frames from one key frame to the next. Positions are in processing pixels.
`_PX` constants apply at a 256 px short side.
"""

from dataclasses import replace
from itertools import pairwise
from typing import NamedTuple

import numpy as np

from omni.correspondences.flow.graph import FlowGraph
from omni.correspondences.imported.step import ImportedStep
from omni.correspondences.imported.verification import align_frames
from omni.correspondences.interface import MIN_SIGMA_PX, FrameQueries, Selection
from omni.correspondences.long_tracks import MAX_VALUE_PX, LongTracks
from omni.correspondences.scene.analysis import SceneAnalysis
from omni.geometry.coords import inside, length, tolerance_scale
from omni.io.tracks.api import Tracks
from omni.storage.store import Store

__all__ = ["extend_to_key_frames", "fill_tracks"]

CLOSURE_PX, CLOSURE_GROWTH = 1.0, 0.1
"""Distance by which a chain misses the next key frame at half of its weight, and its growth per
pixel of the track's own motion."""

STEADY_WEIGHT = 0.02
"""Weight of the path of constant speed. Those of two perfect chains sum to about 1."""

STEP_SIGMA_PX = 0.1
"""Error of one step of a chain."""

_MAX_CONFIDENCE = 0.9999  # 1 marks a seed


class _Chain(NamedTuple):
    """Positions (M, F, 2), their weights (M, F), and the probability (M, F) of seeing the point."""

    xy: np.ndarray
    weight: np.ndarray
    confidence: np.ndarray


def fill_tracks(
    tracks: LongTracks, key_frames: np.ndarray, scene: SceneAnalysis, matches: Tracks | None = None
) -> LongTracks:
    """Return tracks in all frames from the first key frame to the last, where they stay as given.

    Args:
        tracks: Tracks in K key frames.
        key_frames: (K,) indices of these in the video, without a cut between them.
        scene: Properties of the whole video.
        matches: Result of `extend_to_key_frames`, if the run has imported tracks.
    """
    frames = range(key_frames[0], key_frames[-1] + 1)
    nearest = np.rint(np.interp(frames, key_frames, np.arange(len(key_frames)))).astype(int)
    filled = tracks.select_frames(nearest)
    columns = key_frames - frames.start
    for first, last in pairwise(columns.tolist()):
        if last - first > 1:
            interval = slice(first, last + 1)
            _fill_interval(filled.select_frames(interval), frames[interval], scene)
            scene.store.release()
    if matches is not None:
        step = ImportedStep(matches, scene.store, slice(frames.start, frames.stop))
        _follow_imported(filled, columns[tracks.starts.numpy()], columns, step)
    return filled


def extend_to_key_frames(matches: Tracks, store: Store) -> Tracks:
    """Carry imported tracks along the flow to the key frames that they skip, but come close to."""
    keys = store.key_frames
    region = store.region
    graph = FlowGraph(store)
    covered = np.flatnonzero(np.isin(store.timeline.numbers, matches.timeline.numbers))
    between = np.setdiff1d(covered, keys)
    added = np.setdiff1d(keys[keys.searchsorted(between)[:, None] - (0, 1)], covered)
    if not len(added):
        return matches
    tracks = align_frames(matches, store.timeline)
    for t in added.tolist():
        same_shot = between[store.shots[between] == store.shots[t]]
        source = int(same_shot[np.abs(same_shot - t).argmin()])
        xy, error = graph.follow(
            source, t, region.to_processing(np.nan_to_num(tracks.tracks[:, source]))
        )
        seen = tracks.visible[:, source] & (error < CLOSURE_PX * tolerance_scale(store.size))
        tracks.tracks[seen, t] = region.to_original(xy[seen])
        tracks.visible[:, t] = seen
        tracks.sigma[seen, t] = tracks.sigma[seen, source]
    return tracks.select_times(np.union1d(covered, added))


def _fill_interval(tracks: LongTracks, frames: range, scene: SceneAnalysis) -> None:
    """Overwrite tracks in all of some frames except the first and the last."""
    xy, sigma, confidence = (v.numpy() for v in (tracks.xy, tracks.sigma, tracks.confidence))
    scale = tolerance_scale(scene.store.size)
    phase = np.linspace(0, 1, len(frames), dtype="f4")
    start, end = (scene.camera.stabilize(xy[:, [k]], frames[k]) for k in (0, -1))
    steady = scene.camera.restore(start + phase[:, None] * (end - start), np.array(frames))
    travel = length(scene.camera.restore(start, np.array(frames[-1:])) - xy[:, -1:])
    tolerance = CLOSURE_PX * scale + CLOSURE_GROWTH * travel
    chains = []
    for step in (1, -1):
        ends = xy[:, ::step], confidence[:, ::step]
        chain = _chain_flow(scene.flow_graph, frames[::step], *ends, tolerance)
        chains.append(_Chain(*(values[:, ::step] for values in chain)))
    paths, weights, held = map(np.array, zip(*chains, strict=True))
    weights /= STEADY_WEIGHT + weights.sum(0)
    mean = steady + (weights[..., None] * (paths - steady)).sum(0)
    offsets = length(paths - mean) ** 2
    scatter = (weights * offsets).sum(0)

    # A point that only one key frame shows is seen for as long as the flow from there holds.
    before = confidence[:, :1]
    after = confidence[:, -1:]
    held = (held * np.exp(-offsets / (2 * scale) ** 2)).max(0)
    seen = np.maximum(np.minimum(before, after), (held + before + phase * (after - before)) / 2)

    # Sigma leans toward the key frame that shows the point, and bulges like a Brownian bridge.
    share = phase * (after + 1e-6) / (phase * after + (1 - phase) * before + 1e-6)
    bridge = (STEP_SIGMA_PX * scale) ** 2 * phase * (1 - phase) * (len(frames) - 1)
    variance = (1 - share) * sigma[:, :1] ** 2 + share * sigma[:, -1:] ** 2 + bridge + scatter

    usable = (length(mean) + np.sqrt(np.abs(variance)) < MAX_VALUE_PX) & (phase % 1 > 0)
    seen = seen.clip(0, _MAX_CONFIDENCE) * inside(mean, scene.store.size)
    confidence[:, 1:-1] = np.where(usable, seen, 0)[:, 1:-1]
    xy[usable] = mean[usable]
    sigma[usable] = np.sqrt(variance[usable])


def _chain_flow(
    graph: FlowGraph, frames: range, xy: np.ndarray, confidence: np.ndarray, tolerance: np.ndarray
) -> _Chain:
    """Follow tracks (M, F, 2), of which only both ends are known, from the first of some frames."""
    path = xy.copy()
    errors = np.zeros_like(confidence)
    for k, pair in enumerate(pairwise(frames)):
        path[:, k + 1], errors[:, k + 1] = graph.advect(*pair, path[:, k])
    holds = np.exp(-np.square(errors / tolerance_scale(graph.size)).cumsum(1))
    phase = np.linspace(0, 1, len(frames), dtype="f4")
    miss = path[:, -1:] - xy[:, -1:]
    # A hidden end is only a guess, so it neither bends the chain nor tests it.
    at_start, at_end = ((2 * confidence[:, [k]]).clip(0, 1) for k in (0, -1))
    closes = 1 / (1 + (length(miss) / tolerance) ** 4)
    weight = at_start * (at_end * closes + (1 - at_end) * holds) * (1 - phase)
    return _Chain(path - (at_end * phase)[..., None] * miss, weight, confidence[:, :1] * holds)


def _follow_imported(
    tracks: LongTracks, starts: np.ndarray, known: np.ndarray, step: ImportedStep
) -> None:
    """Combine tracks in place with the imported ones, except in the `known` columns."""
    rows = np.flatnonzero(tracks.is_confident.any(1))
    own = {name: getattr(tracks, name).numpy() for name in ("xy", "sigma", "confidence", "source")}
    new = Selection(**own, visibility=own["confidence"]).subset(rows)
    step.refine(FrameQueries(starts[rows], own["xy"][rows, starts[rows]]), new)
    new = replace(
        new, sigma=new.sigma.clip(MIN_SIGMA_PX), confidence=new.confidence.clip(0, _MAX_CONFIDENCE)
    )
    usable = length(new.xy) + new.sigma < MAX_VALUE_PX
    usable[:, known] = False
    row, column = usable.nonzero()
    for name, values in own.items():
        values[rows[row], column] = getattr(new, name)[usable]
