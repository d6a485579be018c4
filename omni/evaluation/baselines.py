"""Baseline trackers that use only pairwise optical flow.

Each method extends known positions by one flow to get candidates in the next frame, and keeps the
best candidate. They differ in the flows that they use:

- `chain`: the flow from the adjacent frame.
- `direct`: the flow from the query frame.
- `mft`: flows over all stored gaps and from the query frame. This is the selection rule of MFT
  (Neoral et al., WACV 2024), with the forward-backward error in place of its learned uncertainty
  and occlusion.

Unlike omni's own chaining, they fuse no candidates. Shapes: N points, T frames.
"""

from collections import deque
from collections.abc import Iterator
from dataclasses import dataclass
from typing import Literal, get_args

import numpy as np

from omni.correspondences.flow.graph import FlowGraph
from omni.errors import OmniError
from omni.geometry.coords import inside
from omni.geometry.tracks import check_queries
from omni.io.tracks.api import Tracks
from omni.storage.store import Store

__all__ = ["Method", "make_tracks", "predict_baseline"]

Method = Literal["direct", "chain", "mft"]

_MAX_ERROR_PX = 1.5
"""Maximum forward-backward error of a visible point, in processing pixels."""

_MFT_FRAME_GAPS = (32, 16, 8, 4, 2, 1)

_MIN_SIGMA_PX = 0.25
"""Standard deviation of a flow vector that has no forward-backward error."""
_SIGMA_PER_ERROR = 0.6
"""Increase of the standard deviation per pixel of forward-backward error."""


def predict_baseline(store: Store, query_points: np.ndarray, method: Method) -> Tracks:
    """Track queries forward and backward in time through the stored flows.

    A candidate is occluded if it starts from an occluded position, leaves the frame, or fails the
    forward-backward check. The visible candidate with the smallest sigma is kept, or the best
    occluded one if none is visible. Tracks never cross a shot cut.

    Args:
        store: Preprocessed video.
        query_points: (N, 3) t, y, x in original pixels. Times are rounded to whole frames.
        method: `chain`, `direct` or `mft`. Where the flow from the query frame is not stored,
            `direct` chains as few stored flows as possible.

    Returns:
        Tracks in original pixels. `visibility` is 0 or 1. `sigma` accumulates along each chain, up
            to the longer side of the frame.

    Raises:
        OmniError: The method is unknown, or the queries are malformed or outside the video.
    """
    if method not in get_args(Method):
        raise OmniError(f"baseline {method!r} is unknown: use one of {', '.join(get_args(Method))}")
    query_points = check_queries(query_points, store.num_frames, store.region)
    frames = np.rint(query_points[:, 0]).astype(int)
    xy = store.region.to_processing(query_points[:, :0:-1])
    order = np.argsort(frames, kind="stable")
    state, graph = _State.start(store.num_frames, frames[order], xy[order]), FlowGraph(store)
    for step in (1, -1):
        _sweep(state, graph, method, step)
    unsort = np.argsort(order)
    xy, sigma, visible = (v.swapaxes(0, 1)[unsort] for v in (state.xy, state.sigma, state.visible))
    return make_tracks(store, xy, sigma, visible, frames, query_points)


def make_tracks(
    store: Store,
    xy: np.ndarray,
    sigma: np.ndarray,
    visible: np.ndarray,
    frames: np.ndarray,
    query_points: np.ndarray,
) -> Tracks:
    """Convert the estimates of a flow tracker to `Tracks` in original pixels.

    Args:
        store: Preprocessed video.
        xy: (N, T, 2) positions in processing pixels.
        sigma: (N, T) their standard deviations.
        visible: (N, T) visibility mask.
        frames: (N,) query frames.
        query_points: (N, 3) t, y, x in original pixels.
    """
    source, target = store.size, store.region.extent
    xy = store.region.to_original(xy)
    xy[np.arange(len(xy)), frames] = query_points[:, :0:-1]
    scale = np.float32(np.sqrt(target[0] * target[1] / (source[0] * source[1])))
    return Tracks(
        tracks=xy,
        visible=visible,
        visibility=visible.astype(np.float32),
        confidence=visible.astype(np.float32),
        sigma=np.minimum(sigma * scale, np.float32(max(target))),
        query_points=query_points,
        size=store.video_size,
        timeline=store.timeline,
    )


@dataclass
class _State:
    """Best estimate so far of each point in each frame; points sorted by query frame.

    Attributes:
        frames: (N,) query frames.
        xy: (T, N, 2) positions in processing pixels.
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


def _sweep(state: _State, graph: FlowGraph, method: Method, step: int) -> None:
    """Fill every frame after (`step` 1) or before (-1) each query, nearest first."""
    queried = np.unique(state.frames).tolist() if method == "direct" else []
    paths = {frame: _find_shortest_paths(graph, frame, step) for frame in queried}
    for target in range(graph.num_frames)[::step]:
        for source, rows in _iter_sources(state, graph, method, paths, target, step):
            xy, error = graph.advect(source, target, state.xy[source, rows])
            flow_sigma = _MIN_SIGMA_PX + _SIGMA_PER_ERROR * error
            sigma = np.hypot(state.sigma[source, rows], flow_sigma)
            visible = state.visible[source, rows] & (error < _MAX_ERROR_PX) & inside(xy, graph.size)
            state.update(target, rows, xy, sigma, visible)
        if 0 <= target - step < graph.num_frames:
            _fill_unreached(state, target, step)
        graph.release()


def _iter_sources(
    state: _State,
    graph: FlowGraph,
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
            if method == "direct" and target in paths[frame]:
                yield paths[frame][target], state.select_queried(frame)
            elif graph.has_pair(frame, target) and abs(target - frame) not in _MFT_FRAME_GAPS:
                yield frame, state.select_queried(frame)


def _find_shortest_paths(graph: FlowGraph, source: int, step: int) -> dict[int, int]:
    """Return each frame's predecessor on the shortest path of stored flows from `source`."""
    predecessors, queue = {source: source}, deque([source])
    while queue:
        frame = queue.popleft()
        for target in range(frame + step, graph.num_frames if step > 0 else -1, step):
            if target not in predecessors and graph.has_pair(frame, target):
                predecessors[target] = frame
                queue.append(target)
    return predecessors


def _fill_unreached(state: _State, target: int, step: int) -> None:
    """Give points that no flow reaches, such as beyond a cut, their previous position."""
    rows = state.select_started(target - step, step)
    lost = np.isinf(state.sigma[target, rows])
    state.xy[target, rows][lost] = state.xy[target - step, rows][lost]
