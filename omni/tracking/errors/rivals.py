"""Measure how far each position is from the other answers that the video allows.

Rest, static surfaces, overlays, flat regions and key frames all replace measured motion. None of
them has to report that: the motion at each query is measured once more, by a *plain flow* without
any assumption, and compared with the track. The answers are:

- that flow, continued at its speed;
- the motion of the camera, which holds if the track follows a shadow or a passing object;
- that of a moving part nearby, which holds if the track has stayed beside its outline;
- the motion of the other layer, where a video has two and cannot tell which is the scene.

The error model weighs the first three. Nothing in the images decides about the last.

Shapes: N queries, F frames. Positions are in processing pixels. `_PX` constants apply at a 256 px
short side.
"""

import math
from collections.abc import Callable
from dataclasses import dataclass
from functools import partial
from itertools import pairwise

import cv2
import numpy as np
import torch
from torch import Tensor

from omni.correspondences.colors import WIDE_OFFSETS_PX
from omni.correspondences.long_tracks import LongTracks
from omni.correspondences.scene.analysis import SceneAnalysis
from omni.field.windows import Windows
from omni.geometry.bilinear import sample_colors, sample_image
from omni.geometry.coords import length, tolerance_scale
from omni.geometry.records import ArrayRecord
from omni.preprocess.fixed_layer.detection import estimate_scene_flow
from omni.preprocess.flow.warp import estimate_rough_flow
from omni.runtime.threads import locked_cache
from omni.storage.store import Store
from omni.tracking.errors.parts import MovingParts
from omni.tracking.interface import Origins, TrackEstimate

__all__ = ["Departures", "RivalDistances", "Rivals"]

PROBE_FRAMES = 4
"""Number of frames from the query after which the answers are compared."""

MIN_DEPARTURE_PX = 0.5
"""Distance there up to which the plain flow is merely imprecise."""

MIN_VARIANCE = 0.5
"""Added to the squared errors of two patches, in gray levels, before they are compared."""

MIN_FLOW_SIDE_PX = 32
"""Short side of the smallest frames that OpenCV's DIS can search."""

CACHED_PIXELS = 2**22
"""Number of pixels whose plain flow is kept, at 8 bytes each."""


@dataclass
class Departures(ArrayRecord):
    """How the other answers leave the tracks of N queries.

    Attributes:
        flow_speed: (N,) distance per frame by which the plain flow leaves the track.
        flow_support: (N,) log of the factor by which it preserves the query's patch better.
        layer_speed: (N,) that distance for the coarse image, if the video has two layers.
        outline_distance: (N,) distance from the nearest moving part, which is negative inside.
    """

    flow_speed: Tensor
    flow_support: Tensor
    layer_speed: Tensor
    outline_distance: Tensor


@dataclass
class RivalDistances(ArrayRecord):
    """The distances (N, F) of positions from each answer, which are 0 if there is none."""

    flow: Tensor
    camera: Tensor
    part: Tensor
    layer: Tensor


class Rivals:
    """The other answers in one video, found on first use.

    Args:
        scene: Properties of the video.
        windows: Frames of each window.
        read_long_tracks: Returns the long tracks in the frames of a window, from a cache.
    """

    def __init__(
        self,
        scene: SceneAnalysis,
        windows: Windows,
        read_long_tracks: Callable[[range], LongTracks],
    ):
        self._scene = scene
        self._read_long_tracks = read_long_tracks
        count = math.ceil(CACHED_PIXELS / math.prod(scene.store.size))
        self._get_flow = locked_cache(partial(_estimate_plain_flow, scene.store), count)
        find_parts = partial(_find_parts, scene, windows, read_long_tracks)
        self._get_parts = locked_cache(find_parts, 4 * count)

    def start(
        self, origins: Origins, span: range, locate: Callable[[np.ndarray, int], TrackEstimate]
    ) -> Departures:
        """Compare the answers shortly after, or before, some queries.

        Args:
            origins: The queries.
            span: Frames of their window.
            locate: Returns the tracker's estimate (n, 1) for some rows (n,) in a frame.
        """
        store = self._scene.store
        starts, points = origins.frame.cpu().numpy(), origins.xy.cpu().numpy()
        found = np.zeros((4, len(points)), np.float32)
        flow_speed, flow_support, layer_speed, outline_distance = found
        for t in np.unique(starts).tolist():
            rows = np.flatnonzero(starts == t)
            outline_distance[rows] = self._get_parts(t).measure_outline_distance(points[rows])
            probe = _choose_probe(span, t)
            if probe == t or min(store.size) < MIN_FLOW_SIDE_PX:
                continue
            estimate = locate(rows, probe)
            tracked, is_seen = (v[:, 0].cpu().numpy() for v in (estimate.xy, estimate.visible))
            moved = points[rows]
            step = 1 if probe > t else -1
            for pair in pairwise(range(t, probe + step, step)):
                moved = _move(moved, self._get_flow(*pair))
            # Where the point is hidden by then, the flow has followed its occluder.
            flow_speed[rows] = is_seen * self._measure_speed(moved - tracked, probe - t)
            flow_support[rows] = _compare_matches(store, t, points[rows], probe, moved, tracked)
            if store.meta("frames").get("two_layers"):
                flow = estimate_scene_flow(store.frames[t], store.frames[probe])
                moved = _move(points[rows], flow)
                layer_speed[rows] = self._measure_speed(moved - tracked, probe - t)
        return Departures(*torch.from_numpy(found).to(origins.xy.device))

    def measure(
        self, origins: Origins, departures: Departures, span: range, frames: np.ndarray, xy: Tensor
    ) -> RivalDistances:
        """Compare the answers with tracks (N, F, 2) in frames (F,) of a window."""
        store = self._scene.store
        starts, points, positions = (v.cpu().numpy() for v in (origins.frame, origins.xy, xy))
        camera = length(positions - self._scene.camera.carry(points, starts, frames))
        part = np.zeros_like(camera)
        for t in np.unique(starts).tolist():
            rows = starts == t
            part[rows] = self._get_parts(t).measure_distance(
                points[rows], positions[rows], self._read_long_tracks(span), frames - span.start
            )

        elapsed = (torch.from_numpy(frames).to(xy.device) - origins.frame[:, None]).abs()
        layer = departures.layer_speed[:, None] * elapsed
        if store.meta("frames").get("may_be_ground"):  # the removed layer rests in the image
            layer = layer.maximum((xy - origins.xy[:, None]).norm(dim=-1))
        distances = (
            departures.flow_speed[:, None] * elapsed,
            *(torch.from_numpy(values).to(xy) for values in (camera, part)),
            layer,
        )
        return RivalDistances(*(values.clamp(max=max(store.size)) for values in distances))

    def _measure_speed(self, offsets: np.ndarray, gap: int) -> np.ndarray:
        """Return the distances per frame (N,), given the offsets (N, 2) of an answer at a gap."""
        tolerance = MIN_DEPARTURE_PX * tolerance_scale(self._scene.store.size)
        return (length(offsets) - tolerance).clip(0) / abs(gap)


def _choose_probe(span: range, t: int) -> int:
    """Return the frame of a window in which the answers for frame `t` are compared."""
    after, before = min(t + PROBE_FRAMES, span[-1]), max(t - PROBE_FRAMES, span[0])
    return after if after - t >= t - before else before


def _estimate_plain_flow(store: Store, source: int, target: int) -> np.ndarray:
    """Return the flow (h, w, 2) between two frames."""
    first, second = (cv2.cvtColor(store.frames[t], cv2.COLOR_RGB2GRAY) for t in (source, target))
    return estimate_rough_flow(first, second)


def _move(points: np.ndarray, flow: np.ndarray) -> np.ndarray:
    """Move points (N, 2) along a flow (h, w, 2)."""
    return points + np.column_stack([sample_image(flow[..., axis], points) for axis in (0, 1)])


def _compare_matches(
    store: Store, t: int, points: np.ndarray, probe: int, first: np.ndarray, second: np.ndarray
) -> np.ndarray:
    """Return the log (N,) of how much better one of two answers (N, 2) shows points (N, 2)."""
    offsets = WIDE_OFFSETS_PX * (tolerance_scale(store.size) / 2)
    own = sample_colors(store.frames[t], points, offsets).astype(np.float32)
    first_error, second_error = (
        (sample_colors(store.frames[probe], xy, offsets) - own).var(1).mean(1) + MIN_VARIANCE
        for xy in (first, second)
    )
    return np.log(second_error / first_error) / 2


def _find_parts(
    scene: SceneAnalysis, windows: Windows, read_long_tracks: Callable[[range], LongTracks], t: int
) -> MovingParts:
    span = windows.spans[windows.find(np.array([t]))[0]]
    probe = _choose_probe(span, t)
    tracks = read_long_tracks(span).select_frames(np.array([t, probe]) - span.start)
    return MovingParts.find(scene, t, probe, tracks)
