"""The tracks of a fitted run: its long tracks, interpolated and combined with the field.

`omni.tracking.interpolation` and `fusion` give a position in each frame. This module reads both
sources window by window, and adds the times between frames.

Shapes: N queries, M requested times, F frames. Positions are in processing pixels.
"""

from collections.abc import Callable, Sequence
from dataclasses import dataclass, replace
from functools import lru_cache, partial

import numpy as np
import torch
from torch import Tensor

from omni.correspondences.interface import (
    BRIDGING_SOURCES,
    FIELD,
    IMPORTED,
    LONG_TRACKS,
    MIN_SIGMA_PX,
    REDETECTED,
    estimate_inlier_probability,
)
from omni.correspondences.long_tracks import LongTracks
from omni.field.handover import FieldPoints, WindowChain
from omni.field.motion import predict_sigma
from omni.field.reader import NUM_PROBE_FRAMES, Seeds
from omni.field.windows import Windows
from omni.geometry.coords import tolerance_scale
from omni.geometry.records import ArrayRecord
from omni.geometry.splines import weight_frames
from omni.geometry.subsampling import evenly_spaced_indices
from omni.runtime.progress import Progress
from omni.storage.store import Store
from omni.tracking.fusion import Estimate, Fused, Fusion
from omni.tracking.interface import TrackEstimate
from omni.tracking.interpolation import Interpolation, Neighbors, TrackInterpolator
from omni.tracking.visibility.rules import VISIBLE_PROBABILITY

__all__ = ["InterpolatingTracker"]

MAX_ELONGATION = 0.5
"""Weight of the scatter of the proposals in the shape of an error ellipse. The rest is a circle."""

BATCH_POSITIONS = {"cpu": 2**15, "cuda": 2**18, "mps": 2**18}
"""Number of positions that are interpolated at once, by device type. Each takes about 1 kB."""


@dataclass
class _State(ArrayRecord):
    """Queries in one window.

    Attributes:
        home: (N,) their own window, which is the same for all.
        time: (N,) times of the queries.
        shift: (N, 2) offsets of the queries from their tracks, if they lie between frames.
        neighbors: The long tracks that they follow.
        points: The queries in the field.
        entry_frame: (N,) frame of the query, or the one in which the previous window ends.
        entry_xy: (N, 2) positions there.
        contradiction: (N,) extent to which the long tracks have contradicted the field so far.
    """

    home: Tensor
    time: Tensor
    shift: Tensor
    neighbors: Neighbors
    points: FieldPoints
    entry_frame: Tensor
    entry_xy: Tensor
    contradiction: Tensor


class InterpolatingTracker:
    """A `WindowTracker` that only reads the long tracks and the field, on the device of the field.

    Args:
        chain: Fields of the windows.
        read_long_tracks: Returns the long tracks in a range of frames.
        store: Preprocessed video.

    Attributes:
        fusion: The rule that combines both.
    """

    start_share = 0.5

    def __init__(
        self, chain: WindowChain, read_long_tracks: Callable[[range], LongTracks], store: Store
    ):
        spans, self._chain, self._size = chain.windows.spans, chain, store.size
        self.device, self.fusion = chain.device, Fusion(tolerance_scale(store.size))
        self.windows = Windows(spans, store.shots[[span.start for span in spans]].tolist())
        # The caches do not refer to the tracker, so that deleting it unmaps the store at once.
        self._read = lru_cache(3)(read_long_tracks)  # both sides of a handover, and the query's
        self._get_interpolator = lru_cache(2)(partial(_load_interpolator, chain, self._read, store))

    @torch.no_grad()
    def start(self, window: int, xy: Tensor, times: np.ndarray, progress: Progress) -> _State:
        """Find the long tracks and the surface of queries (N, 2) at times (N,)."""
        span, time = self.windows.spans[window], torch.from_numpy(times)
        points = self._chain.start(window, xy, time)
        frames = time.round().clamp(span[0], span[-1]).long().to(self.device)
        between = np.flatnonzero(times % 1)
        if len(between):  # long tracks exist only in whole frames
            xy, seeds = xy.clone(), points.subset(between).seeds
            moved = self._chain.get_reader(window).move(seeds, frames[between] - span.start)
            xy[between] = moved[:, :2]
        size = BATCH_POSITIONS[self.device.type] // 32  # each compares patches at many positions
        find, zero = self._get_interpolator(window).find_neighbors, torch.zeros_like(xy[:, 0])
        neighbors = Neighbors.concatenate(list(map(find, frames.split(size), xy.split(size))))
        query = torch.full_like(frames, window), time.to(self.device), torch.zeros_like(xy)
        state = _State(*query, neighbors, points, frames, xy, zero)
        state = self._probe(state, window)
        for t in np.unique(np.floor(times[between])):
            rows = between[np.floor(times[between]) == t]
            near, weights = weight_frames(span, times[rows], self.device)
            path = self._track_frames(state.subset(rows), window, near)[1].xy
            state.shift[rows] = points.xy[rows] - (weights[..., None] * path).sum(1)
        progress(len(xy))
        return state

    @torch.no_grad()
    def hand_over(self, state: _State, window: int, successor: int) -> _State:
        """Continue both sources in the next window."""
        step, previous = 1 if successor > window else -1, self._get_interpolator(window)
        neighbors = self._get_interpolator(successor).adopt(state.neighbors, previous)
        entered = replace(state, neighbors=neighbors)
        if self.windows.find_shared(window, step):
            frame = self.windows.spans[window][::step][-1]
            xy = self._track_frames(state, window, np.array([frame]))[1].xy[:, 0]
            points = self._chain.hand_over(state.points, window, successor)
        else:  # no field crosses a cutaway, so it starts again where the long tracks lead
            frame = self.windows.spans[successor][::step][0]
            tracks = self._interpolate(entered, successor, np.array([frame])).estimate
            xy, seen = tracks.xy[:, 0], tracks.support[:, 0] > self.fusion.visible_support
            points = self._chain.start(successor, xy, torch.full((len(xy),), frame))
            entered.contradiction = torch.where(seen, 0.0, torch.inf)  # it may be on an occluder
        entered.entry_frame, entered.entry_xy = torch.full_like(state.entry_frame, frame), xy
        return self._probe(replace(entered, points=points), successor)

    @torch.no_grad()
    def track(self, state: _State, window: int, home: int, times: np.ndarray) -> TrackEstimate:
        """Track the queries to times (M,). Between frames, they follow a Catmull-Rom spline."""
        frames, weights = weight_frames(self.windows.spans[window], times, self.device)
        time, span = torch.from_numpy(times).to(state.time), self.windows.spans[window]
        nearest = np.searchsorted(frames, np.rint(times).clip(span[0], span[-1]))
        nearest = torch.from_numpy(nearest).to(self.device)

        def track_batch(batch: _State) -> TrackEstimate:
            tracks, fused = self._track_frames(batch, window, frames)
            xy = fused.xy[:, nearest]
            if (times % 1).any():
                xy = torch.einsum("mf,nfd->nmd", weights, fused.xy)
            near_query = (1 - (time - batch.time[:, None]).abs()).clamp(min=0)
            xy = xy + near_query[..., None] * batch.shift[:, None]
            elapsed = torch.from_numpy(frames).to(self.device) != batch.neighbors.frame[:, None]
            sigma = self.fusion.predict_sigma(fused.sigma_terms).hypot(tracks.link_variance.sqrt())
            shape = _describe_shape(tracks.scatter, self.fusion.min_term_px)
            values = fused.visibility.where(elapsed, 1), sigma * elapsed + MIN_SIGMA_PX, *shape
            visibility, sigma, aspect, correlation = _interpolate_linearly(values, frames, times)
            source, by_field = tracks.source[:, nearest], fused.field_weight[:, nearest] > 0
            best = torch.where(source == IMPORTED, source, LONG_TRACKS)
            best = best.masked_fill(linked := tracks.link_variance[:, nearest] > 0, REDETECTED)
            runner_up = torch.where(by_field | linked, best, source)
            visible = visibility > VISIBLE_PROBABILITY
            return TrackEstimate(
                xy=xy,
                jacobian=tracks.jacobian[:, nearest],
                visible=visible,
                visibility=visibility,
                confidence=visibility * estimate_inlier_probability(sigma, self._size),
                sigma=sigma,
                aspect=aspect,
                correlation=correlation,
                source=torch.stack([best.masked_fill(by_field, FIELD), runner_up], -1),
                unverified=visible & (source != IMPORTED),
                bridged=torch.stack([linked, *(source == k for k in BRIDGING_SOURCES)]).any(0),
            )

        return state.map_batches(
            track_batch, BATCH_POSITIONS[self.device.type] // max(len(frames), 8)
        )

    @torch.no_grad()
    def list_sigma_terms(self, state: _State, window: int) -> Tensor:
        """Return `Fused.sigma_terms` (5, N, T) in the queries' own window, to calibrate sigma."""
        frames = np.array(self.windows.spans[window])
        return self._track_frames(state, window, frames)[1].sigma_terms

    def _probe(self, state: _State, window: int) -> _State:
        """Judge the field in fixed frames, whichever times are requested."""
        span, reader = self.windows.spans[window], self._chain.get_reader(window)
        probes = evenly_spaced_indices(len(span), NUM_PROBE_FRAMES)
        columns = torch.from_numpy(probes).to(self.device)

        def probe_batch(batch: _State) -> _State:
            tracks = self._interpolate(batch, window, span.start + probes)
            xy = reader.move(Seeds(*(v[:, None] for v in batch.points.seeds)), columns)[..., :2]
            contradiction = self.fusion.measure_contradiction(tracks.estimate, xy)
            return replace(batch, contradiction=contradiction.maximum(batch.contradiction))

        return state.map_batches(probe_batch, BATCH_POSITIONS[self.device.type] // len(probes))

    def _track_frames(
        self, state: _State, window: int, frames: np.ndarray
    ) -> tuple[Interpolation, Fused]:
        """Track queries to ascending frames (F,) of a window."""
        tracks = self._interpolate(state, window, frames)
        times = torch.from_numpy(frames).to(self.device)
        field = self._chain.track(state.points, window, window, frames)
        fused = self._combine(state, tracks, field.xy, field.visibility, times)
        # Two fields differ slightly, so a window takes over from the position of the previous one.
        at_entry = (times == state.entry_frame[:, None])[..., None]
        return tracks, fused._replace(xy=state.entry_xy[:, None].where(at_entry, fused.xy))

    def _interpolate(self, state: _State, window: int, frames: np.ndarray) -> Interpolation:
        interpolator = self._get_interpolator(window)
        origins = interpolator.locate_tracks(self.windows.spans[int(state.home[0])], self._read)
        return interpolator.interpolate(state.neighbors, frames, origins)

    def _combine(
        self, state: _State, tracks: Interpolation, xy: Tensor, visibility: Tensor, frames: Tensor
    ) -> Fused:
        """Combine the long tracks with the field's positions and visibility in frames (F,)."""
        error, contradiction = state.points.error[:, None], state.contradiction[:, None]
        elapsed = (frames - state.neighbors.frame[:, None]).abs()
        sigma = self.fusion.scale * predict_sigma(error, elapsed, visibility)
        field = Estimate(xy, sigma.square(), visibility)
        cues = tracks.source == IMPORTED, tracks.scatter[:2].sum(0), elapsed.float()
        return self.fusion.combine(tracks.estimate, field, error, contradiction, *cues)


def _load_interpolator(
    chain: WindowChain, read: Callable[[range], LongTracks], store: Store, window: int
) -> TrackInterpolator:
    span, labels = chain.windows.spans[window], store.tracked_labels
    labels = None if labels is None else labels[span.start : span.stop]
    return TrackInterpolator(read(span), span, chain.get_reader(window), labels)


def _describe_shape(scatter: Tensor, min_radius: float) -> tuple[Tensor, Tensor]:
    """Return the aspect and the correlation (...) of error ellipses, given moments (3, ...).

    Proposals scatter along the direction in which the motion is ambiguous, such as an edge.
    """
    xx, yy, xy = scatter
    circle = (1 - MAX_ELONGATION) / MAX_ELONGATION * (xx + yy) / 2 + min_radius**2
    xx, yy = xx + circle, yy + circle
    return (xx / yy).sqrt(), xy / (xx * yy).sqrt()


def _interpolate_linearly(parts: Sequence[Tensor], frames: np.ndarray, times: np.ndarray) -> Tensor:
    """Interpolate V arrays (N, F) of ascending frames (F,) at times (M,), giving (V, N, M)."""
    values = torch.stack(list(parts))
    position = torch.from_numpy(np.interp(times, frames, np.arange(len(frames)))).to(values)
    before, after = (values[..., index.long()] for index in (position.floor(), position.ceil()))
    return before.lerp(after, position.frac())
