"""The default tracks: the long tracks, interpolated and combined with the field if there is one.

The modules `interpolation` and `fusion` give a position in each frame. This module reads both
sources window by window.

Shapes: N queries, F frames. Positions are in processing pixels.
"""

from collections.abc import Callable, Sequence
from dataclasses import dataclass, replace
from functools import partial

import numpy as np
import torch
from torch import Tensor

from omni.correspondences.appearance import estimate_noise
from omni.correspondences.interface import (
    BRIDGING_SOURCES,
    FIELD,
    IMPORTED,
    LONG_TRACKS,
    MIN_SIGMA_PX,
    REDETECTED,
    RIGID,
    SURFACE,
)
from omni.correspondences.long_tracks import LongTracks
from omni.correspondences.scene.analysis import SceneAnalysis
from omni.field.handover import FieldPoints, WindowFields
from omni.field.motion import predict_sigma
from omni.field.reader import NUM_PROBE_FRAMES, Seeds
from omni.field.windows import Windows
from omni.geometry.coords import locate_pixels, tolerance_scale
from omni.geometry.records import ArrayRecord
from omni.geometry.subsampling import evenly_spaced_indices
from omni.runtime.threads import locked_cache
from omni.storage.store import Store
from omni.tracking.extrapolation import TextureSupport
from omni.tracking.interface import VISIBLE_PROBABILITY, TrackEstimate
from omni.tracking.trackers.anchoring import add_key_frames, anchor_field
from omni.tracking.trackers.fusion import Estimate, Fused, Fusion
from omni.tracking.trackers.interpolation import Interpolation, Neighbors, TrackInterpolator
from omni.tracking.trackers.local_motion import attach_to_field, estimate_jacobians

__all__ = ["FusedTracker"]

MAX_ELONGATION = 0.5
"""Weight of the scatter of the proposals in the shape of an error ellipse. The rest is a circle."""

MAX_RESTING_PX = 1.0
"""Distance from its query within which a point rests, at a 256 px short side."""

BATCH_POSITIONS = {"cpu": 2**15, "cuda": 2**18, "mps": 2**18}
"""Number of positions that are interpolated at once, by device type. Each takes about 1 kB."""

SEARCH_POSITIONS = 32
"""Number of positions that a query counts as while its neighbors are found by comparing patches."""

MIN_QUERY_POSITIONS = 8
"""Number of positions that a query counts as at least, however few frames are requested."""


@dataclass
class _State(ArrayRecord):
    """Queries in one window.

    Attributes:
        home: (N,) window in which the queries were placed, which is the same for all.
        neighbors: The long tracks that the queries follow.
        entry_frame: (N,) frame of the query, or the frame in which the previous window ends.
        entry_xy: (N, 2) positions in the entry frame.
        disagreement: (N,) largest result of `Fusion.measure_disagreement` in the windows so far.
        is_plain: (N,) mask of the queries in large plain areas.
        points: The queries in the field, if there is one.
    """

    home: Tensor
    neighbors: Neighbors
    entry_frame: Tensor
    entry_xy: Tensor
    disagreement: Tensor
    is_plain: Tensor
    points: FieldPoints | None = None


class FusedTracker:
    """A `WindowTracker` that only reads the long tracks and the field, and chains no flow.

    Args:
        scene: Properties of the video.
        texture_support: Parts of each frame in which motion can be measured.
        spans: Frames of each window.
        read_long_tracks: Returns the long tracks in a range of frames.
        device: Device to compute on.
        fields: Fields of the windows, on `device`, or None without a fit.

    Attributes:
        fusion: The rule that combines both sources.
    """

    def __init__(
        self,
        scene: SceneAnalysis,
        texture_support: TextureSupport,
        spans: Sequence[range],
        read_long_tracks: Callable[[range], LongTracks],
        device: torch.device,
        fields: WindowFields | None = None,
    ):
        self._scene = scene
        self._texture_support = texture_support
        self._fields = fields
        self.device = device

        store = scene.store
        self._key_frames = store.key_frames
        self.fusion = Fusion(tolerance_scale(store.size))
        shots = store.shots[[span.start for span in spans]].tolist()
        self.windows = Windows(spans, shots)

        # The caches do not refer to the tracker, so that deleting it unmaps the store at once.
        # A query also reads the long tracks of its own window, which it may have left.
        self._read = locked_cache(read_long_tracks, self.windows.count_cached() + 1)
        load = partial(_load_interpolator, store, spans, self._read, device, fields)
        self._get_interpolator = locked_cache(load, self.windows.count_cached())

    @torch.no_grad()
    def start(self, window: int, xy: Tensor, frames: np.ndarray) -> _State:
        """Find the long tracks and the surface of queries (N, 2) in frames (N,)."""
        interpolator = self._get_interpolator(window)
        frame = torch.from_numpy(frames).to(self.device)
        batch_size = BATCH_POSITIONS[self.device.type] // SEARCH_POSITIONS
        batches = map(interpolator.find_neighbors, frame.split(batch_size), xy.split(batch_size))
        state = _State(
            home=torch.full_like(frame, window),
            neighbors=Neighbors.concatenate(list(batches)),
            entry_frame=frame,
            entry_xy=xy,
            disagreement=torch.zeros_like(xy[:, 0]),
            is_plain=self._texture_support.measure(frames, xy).is_plain,
        )
        if self._fields is None:
            return state

        state.points = self._fields.start(window, xy, torch.from_numpy(frames))
        return self._probe_field(self._fields, state, window)

    @torch.no_grad()
    def hand_over(self, state: _State, window: int, successor: int) -> _State:
        """Continue both sources in the next window."""
        previous = self._get_interpolator(window)
        neighbors = self._get_interpolator(successor).adopt(state.neighbors, previous)
        entered = replace(state, neighbors=neighbors)
        if self._fields is None or state.points is None:
            return entered

        step = 1 if successor > window else -1
        if self.windows.find_shared(window, step):
            frame = self.windows.spans[window][::step][-1]  # the last in the direction of tracking
            _, fused = self.fuse(state, window, np.array([frame]))
            xy = fused.xy[:, 0]
            entered.points = self._fields.hand_over(state.points, window, successor)
        else:  # no field crosses a cutaway, so it starts again where the long tracks lead
            frame = self.windows.spans[successor][::step][0]
            tracks = self._interpolate(entered, successor, np.array([frame])).estimate
            xy = tracks.xy[:, 0]
            seen = tracks.support[:, 0] > self.fusion.visible_support
            entered.points = self._fields.start(successor, xy, torch.full((len(xy),), frame))
            # An unseen point may have started on its occluder, so the field must never win.
            entered.disagreement = torch.where(seen, 0.0, torch.inf)

        entered.entry_frame = torch.full_like(state.entry_frame, frame)
        entered.entry_xy = xy
        return self._probe_field(self._fields, entered, successor)

    @torch.no_grad()
    def track(self, state: _State, window: int, frames: np.ndarray) -> TrackEstimate:
        """Track queries to frames (F,). They are lost where nothing leads from their own frame."""
        needed = add_key_frames(frames, self._key_frames)
        size = BATCH_POSITIONS[self.device.type] // max(len(needed), MIN_QUERY_POSITIONS)
        tracks = state.map_batches(lambda batch: self._track_batch(batch, window, needed), size)
        if np.array_equal(needed, frames):
            return tracks
        return tracks.select_times(torch.from_numpy(needed.searchsorted(frames)).to(self.device))

    @torch.no_grad()
    def fuse(self, state: _State, window: int, frames: np.ndarray) -> tuple[Interpolation, Fused]:
        """Return the tracks in frames (F,) according to the long tracks, and to all sources.

        The frames must be a result of `add_key_frames`.
        """
        tracks = self._interpolate(state, window, frames)
        times = torch.from_numpy(frames).to(self.device)
        scatter = tracks.scatter[:2].sum(0)  # xx + yy, the mean squared distance
        elapsed = (times - state.neighbors.frame[:, None]).abs().float()
        if self._fields is None or state.points is None:
            return tracks, self.fusion.without_field(tracks.estimate, scatter, elapsed)

        moved = self._fields.track(state.points, window, window, frames)
        error = state.points.error[:, None]
        sigma = self.fusion.scale * predict_sigma(error, elapsed, moved.visibility)
        field = Estimate(moved.xy, variance=sigma.square(), support=moved.visibility)
        field = anchor_field(field, tracks.estimate, frames, self._key_frames, self.fusion.scale)

        travel = (tracks.estimate.xy - state.neighbors.xy[:, None]).norm(dim=-1)
        is_resting = travel < MAX_RESTING_PX * self.fusion.scale
        fused = self.fusion.combine(
            tracks=tracks.estimate,
            field=field,
            error=error,
            disagreement=state.disagreement[:, None],
            source=tracks.source,
            is_field_doubtful=is_resting & state.is_plain[:, None],
            scatter=scatter,
            elapsed=elapsed,
        )

        # Two fields differ slightly, so a window takes over from the position of the previous one.
        at_entry = (times == state.entry_frame[:, None])[..., None]
        xy = torch.where(at_entry, state.entry_xy[:, None], fused.xy)
        return tracks, fused._replace(xy=xy)

    def _track_batch(self, state: _State, window: int, frames: np.ndarray) -> TrackEstimate:
        """Fuse the sources in frames (F,), and add the error ellipses and flags of the tracks."""
        tracks, fused = self.fuse(state, window, frames)

        query_frames = state.neighbors.frame
        at_query = torch.from_numpy(frames).to(self.device) == query_frames[:, None]
        visibility = fused.visibility.masked_fill(at_query, 1)
        # Carried tracks agree because they share one motion, which says nothing of its error.
        shared_sigma = tracks.estimate.variance.sqrt() * (tracks.source == RIGID)
        sigma = fused.sigma.maximum(shared_sigma)
        sigma = sigma.hypot(tracks.link_variance.sqrt()).masked_fill(at_query, 0)
        aspect, correlation = _compute_ellipse_shape(tracks.scatter, self.fusion.min_term_px)

        # A re-detection or a bridging source also reaches frames to which no flow leads.
        redetected = tracks.link_variance > 0
        by_bridging_source = [tracks.source == source for source in BRIDGING_SOURCES]
        bridged = torch.stack([redetected, *by_bridging_source]).any(0)
        connected = self._scene.are_connected(query_frames.cpu().numpy(), frames)

        return TrackEstimate(
            xy=fused.xy,
            jacobian=tracks.jacobian,
            visibility=visibility,
            lost=~(bridged | torch.from_numpy(connected).to(self.device)),
            sigma=sigma + MIN_SIGMA_PX,
            aspect=aspect,
            correlation=correlation,
            source=_rank_sources(tracks.source, redetected, by_field=fused.field_weight > 0),
            unverified=(visibility > VISIBLE_PROBABILITY)
            & ~_is_independent_of_color(tracks.source),
            mismatched=torch.zeros_like(redetected),
        )

    def _probe_field(self, fields: WindowFields, state: _State, window: int) -> _State:
        """Update the disagreement between the long tracks and the field of a window.

        It is measured in fixed frames, so that a track does not depend on the requested ones.
        """
        span = self.windows.spans[window]
        reader = fields.get_reader(window)
        probes = evenly_spaced_indices(len(span), NUM_PROBE_FRAMES)
        columns = torch.from_numpy(probes).to(self.device)

        def probe_batch(batch: _State) -> _State:
            assert batch.points is not None
            tracks = self._interpolate(batch, window, span.start + probes)
            seeds = Seeds(*(values[:, None] for values in batch.points.seeds))
            field_xy = reader.move(seeds, columns)[..., :2]
            disagreement = self.fusion.measure_disagreement(tracks.estimate, field_xy)
            return replace(batch, disagreement=disagreement.maximum(batch.disagreement))

        return state.map_batches(probe_batch, BATCH_POSITIONS[self.device.type] // len(probes))

    def _interpolate(self, state: _State, window: int, frames: np.ndarray) -> Interpolation:
        interpolator = self._get_interpolator(window)
        home_span = self.windows.spans[int(state.home[0])]
        home = interpolator.locate_tracks(home_span, self._read)
        return interpolator.interpolate(state.neighbors, frames, home)


def _load_interpolator(
    store: Store,
    spans: Sequence[range],
    read: Callable[[range], LongTracks],
    device: torch.device,
    fields: WindowFields | None,
    window: int,
) -> TrackInterpolator:
    """Read the long tracks of a window, with Jacobians from the field if there is one."""
    span = spans[window]
    tracks = read(span)
    frames = slice(span.start, span.stop)

    if fields is None:
        video = torch.tensor(store.frames[frames], device=device)
        jacobians = estimate_jacobians(tracks, store.size).to(device)
        noise = torch.tensor(list(map(estimate_noise, store.frames[frames])))
    else:
        reader = fields.get_reader(window)
        video = reader.frames
        noise = reader.noise
        tracks, jacobians = attach_to_field(tracks, reader)

    labels = store.tracked_labels
    labels = None if labels is None else labels[frames]
    static = _read_used_surfaces(store, tracks, span)
    return TrackInterpolator(
        tracks, jacobians, span, video, noise=255 * noise, labels=labels, static=static
    )


def _read_used_surfaces(store: Store, tracks: LongTracks, span: range) -> np.ndarray | None:
    """Return masks (T, h, w) of the static surfaces whose paths the long tracks take, if any."""
    rows, columns = ((tracks.source == SURFACE) & tracks.is_confident).cpu().numpy().nonzero()
    if not len(rows):
        return None
    labels = np.stack([store.read_static_surfaces(t) for t in span])
    used = labels[columns, *locate_pixels(tracks.xy.cpu().numpy()[rows, columns], store.size)]
    return np.isin(labels, used[used > 0])


def _is_independent_of_color(source: Tensor) -> Tensor:
    """Return a mask of the sources that vouch for a position even if its color has changed."""
    return (source == IMPORTED) | (source == SURFACE) | (source == RIGID)


def _rank_sources(source: Tensor, redetected: Tensor, by_field: Tensor) -> Tensor:
    """Return the source of each position and its runner-up (N, F, 2), for `TrackEstimate.source`.

    Args:
        source: (N, F) source of the most influential long track.
        redetected: (N, F) mask of the positions that a re-detection links to the query.
        by_field: (N, F) mask of the positions to which the field contributes.
    """
    without_field = torch.where(_is_independent_of_color(source), source, LONG_TRACKS)
    without_field = without_field.masked_fill(redetected, REDETECTED)
    best = without_field.masked_fill(by_field, FIELD)
    runner_up = torch.where(by_field | redetected, without_field, source)
    return torch.stack([best, runner_up], -1)


def _compute_ellipse_shape(scatter: Tensor, min_radius: float) -> tuple[Tensor, Tensor]:
    """Return the aspect and the correlation (...) of error ellipses, given moments (3, ...).

    Proposals scatter along the direction in which the motion is ambiguous, such as an edge.
    """
    xx, yy, xy = scatter
    circle = (1 - MAX_ELONGATION) / MAX_ELONGATION * (xx + yy) / 2 + min_radius**2
    xx = xx + circle
    yy = yy + circle
    aspect = (xx / yy).sqrt()
    correlation = xy / (xx * yy).sqrt()
    return aspect, correlation
