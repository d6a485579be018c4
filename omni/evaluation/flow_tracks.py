"""Flow chaining for the baseline trackers.

Shapes: N points, T frames. Positions are in pixels at the processing resolution.
"""

from collections import deque
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from typing import Literal

import numpy as np

from omni.geometry.coords import inside
from omni.storage.store import Store
from omni.tracking.flow_graph import FlowGraph

__all__ = ["DirectFlow", "Method", "trace_flows"]

Method = Literal["direct", "chain", "mft"]

DirectFlow = Callable[[int, int], np.ndarray]
"""Computes the float32 flow (h, w, 2) from frame i to frame j for a pair that is not stored."""

_MFT_FRAME_GAPS = (32, 16, 8, 4, 2, 1)

_MIN_SIGMA_PX = 0.25
"""Standard deviation of a flow vector that has no forward-backward error."""
_SIGMA_PER_ERROR = 0.6
"""Increase of the standard deviation per pixel of forward-backward error."""


def trace_flows(
    store: Store,
    frames: np.ndarray,
    xy: np.ndarray,
    method: Method,
    direct_flow: DirectFlow | None = None,
    threshold: float = 1.5,
) -> tuple[np.ndarray, np.ndarray, np.ndarray]:
    """Track points forward and backward in time through the stored flows.

    A candidate is occluded if it starts from an occluded position, leaves the frame, or fails the
    forward-backward check. The visible candidate with the smallest sigma is kept, or the best
    occluded one if none is visible. Tracks never cross a shot cut.

    Args:
        store: Preprocessed video.
        frames: (N,) query frames.
        xy: (N, 2) query positions.
        method: Flows to use: from the adjacent frame (`chain`), from the query frame (`direct`), or
            over all stored gaps and from the query frame (`mft`).
        direct_flow: Optional function that computes missing flows from the query frame.
        threshold: Maximum forward-backward error of a visible point, in pixels.

    Returns:
        Positions (N, T, 2), standard deviations (N, T), which are infinite where there is no
            estimate, and visibility (N, T).

    Source: `mft` after Neoral et al., "MFT: Long-Term Tracking of Every Pixel", WACV 2024.
    """
    order = np.argsort(frames, kind="stable")
    state = _State.start(store.num_frames, frames[order], xy[order])
    graph = _OnDemandFlowGraph(store, direct_flow)
    for step in (1, -1):
        _sweep(state, graph, method, step, threshold)
    unsort = np.argsort(order)
    return state.xy.transpose(1, 0, 2)[unsort], state.sigma.T[unsort], state.visible.T[unsort]


@dataclass
class _State:
    """Best estimate so far of each point in each frame; points sorted by query frame.

    Attributes:
        frames: (N,) query frames.
        xy: (T, N, 2) positions.
        sigma: (T, N) standard deviations, inf where there is no estimate yet.
        visible: (T, N) visibility mask.
    """

    frames: np.ndarray
    xy: np.ndarray
    sigma: np.ndarray
    visible: np.ndarray

    @classmethod
    def start(cls, num_frames: int, frames: np.ndarray, xy: np.ndarray) -> "_State":
        """Create a state in which each point is known only in its query frame."""
        count = len(frames)
        state = cls(
            frames,
            np.broadcast_to(xy, (num_frames, count, 2)).astype(np.float32),
            np.full((num_frames, count), np.inf, np.float32),
            np.zeros((num_frames, count), bool),
        )
        state.sigma[frames, np.arange(count)] = 0
        state.visible[frames, np.arange(count)] = True
        return state

    def select_started(self, frame: int, step: int) -> slice:
        """Select the points queried at or before `frame`, in the direction of `step`."""
        if step > 0:
            return slice(0, np.searchsorted(self.frames, frame, "right"))
        return slice(np.searchsorted(self.frames, frame, "left"), len(self.frames))

    def select_queried(self, frame: int) -> slice:
        """Select the points whose query frame is `frame`."""
        return slice(*np.searchsorted(self.frames, [frame, frame + 1]))

    def update(
        self, target: int, rows: slice, xy: np.ndarray, sigma: np.ndarray, visible: np.ndarray
    ) -> None:
        """Accept the candidates that are better, first by visibility and then by sigma."""
        old_sigma, old_visible = self.sigma[target, rows], self.visible[target, rows]
        better = (visible > old_visible) | ((visible == old_visible) & (sigma < old_sigma))
        self.xy[target, rows][better] = xy[better]
        old_sigma[better] = sigma[better]
        old_visible[better] = visible[better]


class _OnDemandFlowGraph(FlowGraph):
    """Flow graph that computes missing direct flows on demand."""

    def __init__(self, store: Store, direct_flow: DirectFlow | None):
        super().__init__(store)
        self._direct_flow = direct_flow
        connected = [self.has_pair(t, t + 1) for t in range(self.num_frames - 1)]
        self._shot = np.cumsum([0, *(not value for value in connected)])

    def has_direct_flow(self, source: int, target: int) -> bool:
        """Return whether the direct flow is stored or can be computed within one shot."""
        computable = self._direct_flow and self._shot[source] == self._shot[target]
        return bool(computable) or self.has_pair(source, target)

    def load_pair(self, source: int, target: int) -> tuple[np.ndarray, np.ndarray]:
        """Load or compute the forward and backward flow of a pair."""
        if self.has_pair(source, target):
            return super().load_pair(source, target)
        assert self._direct_flow is not None
        forward = np.asarray(self._direct_flow(source, target), np.float32)
        return forward, np.asarray(self._direct_flow(target, source), np.float32)

    def paths(self, source: int, step: int) -> dict[int, int]:
        """Return each frame's predecessor on the shortest path of stored flows from `source`."""
        predecessors, queue = {source: source}, deque([source])
        while queue:
            frame = queue.popleft()
            for target in range(frame + step, self.num_frames if step > 0 else -1, step):
                if target not in predecessors and self.has_pair(frame, target):
                    predecessors[target] = frame
                    queue.append(target)
        return predecessors


def _sweep(
    state: _State, graph: _OnDemandFlowGraph, method: Method, step: int, threshold: float
) -> None:
    """Fill every frame after (`step` 1) or before (-1) each query, nearest first."""
    paths: dict[int, dict[int, int]] = {}
    if method == "direct":
        paths = {int(frame): graph.paths(int(frame), step) for frame in np.unique(state.frames)}
    for target in range(graph.num_frames)[::step]:
        for source, rows in _iter_sources(state, graph, method, paths, target, step):
            xy, error = graph.advect(source, target, state.xy[source, rows])
            flow_sigma = _MIN_SIGMA_PX + _SIGMA_PER_ERROR * error
            sigma = np.hypot(state.sigma[source, rows], flow_sigma)
            visible = state.visible[source, rows] & (error < threshold) & inside(xy, graph.size)
            state.update(target, rows, xy, sigma, visible)
        if 0 <= target - step < graph.num_frames:
            _fill_unreached(state, target, step)
        graph.release()


def _iter_sources(
    state: _State,
    graph: _OnDemandFlowGraph,
    method: Method,
    paths: dict[int, dict[int, int]],
    target: int,
    step: int,
) -> Iterator[tuple[int, slice]]:
    """Yield the source frame of each flow into `target`, and the points that it applies to."""
    if method != "direct":
        for gap in _MFT_FRAME_GAPS if method == "mft" else (1,):
            source = target - step * gap
            if 0 <= source < graph.num_frames and graph.has_pair(source, target):
                yield source, state.select_started(source, step)
    if method != "chain":
        earlier = state.frames[state.select_started(target - step, step)]
        for frame in np.unique(earlier).tolist():
            linked = method == "mft" and abs(target - frame) in _MFT_FRAME_GAPS
            if graph.has_direct_flow(frame, target) and not (
                linked and graph.has_pair(frame, target)
            ):
                yield frame, state.select_queried(frame)
            elif method == "direct" and target in paths[frame]:
                yield paths[frame][target], state.select_queried(frame)


def _fill_unreached(state: _State, target: int, step: int) -> None:
    """Give points that no flow reaches, such as beyond a cut, their previous position."""
    rows = state.select_started(target - step, step)
    lost = np.isinf(state.sigma[target, rows])
    state.xy[target, rows][lost] = state.xy[target - step, rows][lost]
