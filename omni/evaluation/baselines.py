"""Baseline trackers that use only pairwise optical flow.

Each method extends known positions by one flow to get candidates in the next frame, and keeps the
best candidate. They differ in the flows that they use:

- `chain`: the flow from the adjacent frame.
- `direct`: the flow from the query frame.
- `mft`: flows over all stored gaps and from the query frame. This is the selection rule of MFT
  (Neoral et al., WACV 2024), with the forward-backward error in place of its learned uncertainty
  and occlusion.

Unlike `chain_flows`, they merge no candidates and never sweep back. Shapes: N points, T frames.
"""

from collections import deque
from collections.abc import Iterator
from typing import get_args

import numpy as np

from omni.correspondences.flow.chaining import LOST, OUTWARD_SWEEPS, STRICT, Chains, sweep_chains
from omni.correspondences.flow.graph import FlowGraph
from omni.errors import OmniError
from omni.evaluation.choices import Baseline
from omni.geometry.coords import inside
from omni.geometry.queries import check_queries
from omni.io.tracks.api import Tracks
from omni.storage.store import Store

__all__ = ["predict_baseline"]

_MAX_ERROR_PX = 1.5
"""Maximum forward-backward error of a visible point, in processing pixels."""

_MFT_FRAME_GAPS = (32, 16, 8, 4, 2, 1)
"""Frame gaps of the flows among which the `mft` baseline chooses."""


_MIN_SIGMA_PX = 0.25
"""Standard deviation of a flow vector that has no forward-backward error."""
_SIGMA_PER_ERROR = 0.6
"""Increase of the standard deviation per pixel of forward-backward error."""


def predict_baseline(store: Store, query_points: np.ndarray, method: Baseline) -> Tracks:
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
    if method not in get_args(Baseline):
        raise OmniError(
            f"baseline {method!r} is unknown: use one of {', '.join(get_args(Baseline))}"
        )
    query_points = check_queries(query_points, store.num_frames, store.region)
    frames = np.rint(query_points[:, 0]).astype(int)
    xy = store.region.to_processing(query_points[:, :0:-1])
    graph = FlowGraph(store)
    chains = Chains.start(store.num_frames, frames, xy)
    selector = _LinkSelector(chains, graph, frames, method)
    sweep_chains(chains, graph, frames, selector.advance, OUTWARD_SWEEPS)
    xy = store.region.to_original(chains.xy.swapaxes(0, 1))
    xy[np.arange(len(xy)), frames] = query_points[:, :0:-1]
    visible = chains.level.T == STRICT
    extent = store.region.extent
    scale = np.float32(np.sqrt(np.prod(extent) / np.prod(store.size)))
    return Tracks(
        tracks=xy,
        visible=visible,
        visibility=visible.astype(np.float32),
        confidence=visible.astype(np.float32),
        sigma=np.minimum(chains.sigma.T * scale, np.float32(max(extent))),
        query_points=query_points,
        size=store.video_size,
        timeline=store.timeline,
    )


class _LinkSelector:
    """Extends chains by their best link. Visible states are `STRICT`, and all others `LOST`."""

    def __init__(self, chains: Chains, graph: FlowGraph, frames: np.ndarray, method: Baseline):
        self._chains = chains
        self._graph = graph
        self._frames = frames
        self._method = method
        queried = np.unique(frames).tolist() if method == "direct" else []
        self._predecessors = {
            frame: _find_shortest_paths(graph, frame, 1) | _find_shortest_paths(graph, frame, -1)
            for frame in queried
        }

    def advance(self, target: int, step: int, rows: np.ndarray) -> None:
        """Locate the points `rows` in frame `target`, sweeping in direction `step`."""
        # Points that no flow reaches, such as beyond a cut, keep their previous position.
        self._chains.xy[target, rows] = self._chains.xy[target - step, rows]
        for source, linked in self._iter_sources(target, step, rows):
            if self._graph.has_pair(source, target):
                self._try_link(source, target, linked)

    def _iter_sources(
        self, target: int, step: int, rows: np.ndarray
    ) -> Iterator[tuple[int, np.ndarray]]:
        """Yield the source frame of each link into `target`, and the points that it applies to."""
        frames = self._frames[rows]
        if self._method != "direct":
            for gap in _MFT_FRAME_GAPS if self._method == "mft" else (1,):
                yield target - step * gap, rows[np.abs(target - frames) >= gap]
        if self._method != "chain":
            for frame in np.unique(frames).tolist():
                if self._method == "direct":
                    yield self._predecessors[frame].get(target, frame), rows[frames == frame]
                elif abs(target - frame) not in _MFT_FRAME_GAPS:
                    yield frame, rows[frames == frame]

    def _try_link(self, source: int, target: int, rows: np.ndarray) -> None:
        """Accept the candidates from `source` that are better, by visibility and then by sigma."""
        chains = self._chains
        xy, error = self._graph.advect(source, target, chains.xy[source, rows])
        sigma = np.hypot(chains.sigma[source, rows], _MIN_SIGMA_PX + _SIGMA_PER_ERROR * error)
        consistent = (error < _MAX_ERROR_PX) & inside(xy, self._graph.size)
        level = np.where(consistent, chains.level[source, rows], LOST)
        old_level = chains.level[target, rows]
        old_sigma = chains.sigma[target, rows]
        better = (level > old_level) | ((level == old_level) & (sigma < old_sigma))
        chains.xy[target, rows[better]] = xy[better]
        chains.sigma[target, rows[better]] = sigma[better]
        chains.level[target, rows[better]] = level[better]


def _find_shortest_paths(graph: FlowGraph, source: int, step: int) -> dict[int, int]:
    """Return each frame's predecessor on the shortest path of stored flows from `source`."""
    predecessors = {source: source}
    queue = deque([source])
    while queue:
        frame = queue.popleft()
        for target in range(frame + step, graph.num_frames if step > 0 else -1, step):
            if target not in predecessors and graph.has_pair(frame, target):
                predecessors[target] = frame
                queue.append(target)
    return predecessors
