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

from omni.correspondences.colors import estimate_noise
from omni.correspondences.interface import CONFIDENCE_RADIUS_PX, MIN_SIGMA_PX, UNKNOWN_SIGMA_PX
from omni.correspondences.long_tracks import LongTracks
from omni.correspondences.scene.analysis import SceneAnalysis
from omni.correspondences.scene.patches import read_bare_surfaces
from omni.correspondences.sources import FIELD, LONG_TRACKS, REDETECTED, Trait, has_trait
from omni.field.handover import FieldPoints, WindowFields
from omni.field.motion import predict_sigma
from omni.field.reader import NUM_PROBE_FRAMES, Seeds
from omni.field.windows import Windows
from omni.geometry.coords import locate_pixels, tolerance_scale
from omni.geometry.records import ArrayRecord
from omni.geometry.subsampling import evenly_spaced_indices
from omni.runtime.threads import locked_cache
from omni.storage.store import Store
from omni.tracking.extrapolation import MAX_RESTING_PX
from omni.tracking.interface import VISIBLE_PROBABILITY, Located, TrackEstimate
from omni.tracking.trackers.anchoring import add_key_frames, anchor_field
from omni.tracking.trackers.fusion import Estimate, Fused, Fusion
from omni.tracking.trackers.interpolation import Interpolation, TrackInterpolator
from omni.tracking.trackers.local_motion import attach_to_field, estimate_jacobians
from omni.tracking.trackers.neighbors import (
    KnownPaths,
    Neighbors,
    NeighborSearch,
    hand_over_neighbors,
    replace_neighbors,
)
from omni.tracking.trackers.table import TrackTable
from omni.tracking.visibility.rules import measure_elapsed

__all__ = ["FusedTracker"]

MAX_ELONGATION = 0.5
"""Weight of the scatter of the proposals in the shape of an error ellipse. The rest is a circle."""

BATCH_POSITIONS = {"cpu": 2**15, "cuda": 2**18, "mps": 2**18}
"""Number of positions that are interpolated at once, by device type. Each takes about 1 kB."""

SEARCH_POSITIONS = 32
"""Number of positions that a query counts as while its neighbors are found by comparing patches."""

MIN_QUERY_POSITIONS = 8
"""Number of positions that a query counts as at least, however few frames are requested."""

MAX_ENDING_WEIGHT = 0.5
"""Weight of a query's neighbors that may end within the next window, before it takes new ones."""

NUM_SIGHTING_FRAMES = 16
"""Number of frames of a window among which one is chosen to find those."""

CLEAR_SUPPORT = 0.8
"""Support from which such a frame shows a query as well as any other, so that the last one wins."""

HIDDEN_WEIGHT = 0.25
"""Weight of a hidden position in the path that they should share. A position's support is added."""


@dataclass
class _State(ArrayRecord):
    """Queries in one window.

    Attributes:
        home: (N,) window in which the queries were placed, which is the same for all.
        neighbors: The long tracks that the queries follow.
        entry_frame: (N,) frame of the query, or the frame in which the previous window ends.
        entry_xy: (N, 2) positions in the entry frame.
        disagreement: (N,) largest result of `Fusion.measure_disagreement` in the windows so far.
            It is infinite where the field must never win.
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
        windows: Frames of each window.
        read_long_tracks: Returns the long tracks in a range of frames, from a cache.
        device: Device to compute on.
        fields: Fields of the windows, on `device`, or None without a fit.

    Attributes:
        fusion: The rule that combines both sources.
    """

    def __init__(
        self,
        scene: SceneAnalysis,
        windows: Windows,
        read_long_tracks: Callable[[range], LongTracks],
        device: torch.device,
        fields: WindowFields | None = None,
    ):
        self._scene = scene
        self._fields = fields
        self.device = device

        store = scene.store
        self._key_frames = store.key_frames
        self.fusion = Fusion(tolerance_scale(store.size))
        self.windows = windows

        # The cache does not refer to the tracker, so that deleting it unmaps the store at once.
        self._read = read_long_tracks
        load = partial(_load_interpolator, store, windows.spans, self._read, device, fields)
        self._get_interpolator = locked_cache(load, self.windows.count_cached())

    @torch.no_grad()
    def start(self, window: int, xy: Tensor, frames: np.ndarray, is_plain: Tensor) -> _State:
        """Find the long tracks and the surface of queries (N, 2) in frames (N,)."""
        find = partial(NeighborSearch().find, self._get_table(window))
        frame = torch.from_numpy(frames).to(self.device)
        batch_size = BATCH_POSITIONS[self.device.type] // SEARCH_POSITIONS
        batches = map(find, frame.split(batch_size), xy.split(batch_size), strict=True)
        state = _State(
            home=torch.full_like(frame, window),
            neighbors=Neighbors.concatenate(list(batches)),
            entry_frame=frame,
            entry_xy=xy,
            disagreement=torch.zeros_like(xy[:, 0]),
            is_plain=is_plain,
        )
        if self._fields is None:
            return state

        state.points = self._fields.start(window, xy, torch.from_numpy(frames))
        return self._probe_field(self._fields, state, window)

    @torch.no_grad()
    def hand_over(self, state: _State, window: int, successor: int) -> _State:
        """Continue both sources in the next window."""
        entered = replace(state, neighbors=self._hand_over_neighbors(state, window, successor))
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
    def track(self, state: _State, window: int, frames: np.ndarray) -> Located:
        """Track queries to frames (F,). They are lost where nothing leads from their own frame."""
        needed = add_key_frames(frames, self._key_frames)
        size = BATCH_POSITIONS[self.device.type] // max(len(needed), MIN_QUERY_POSITIONS)
        tracks = state.map_batches(lambda batch: self._track_batch(batch, window, needed), size)
        if np.array_equal(needed, frames):
            return tracks
        return tracks.select_times(torch.from_numpy(needed.searchsorted(frames)).to(self.device))

    def get_video(self, window: int) -> Tensor:
        """Return the uint8 frames (T, h, w, 3) of a window on the device."""
        return self._get_table(window).video

    @torch.no_grad()
    def fuse(self, state: _State, window: int, frames: np.ndarray) -> tuple[Interpolation, Fused]:
        """Return the tracks in frames (F,) according to the long tracks, and to all sources.

        The frames must be a result of `add_key_frames`.
        """
        tracks = self._interpolate(state, window, frames)
        scatter = tracks.scatter[:2].sum(0)  # xx + yy, the mean squared distance
        elapsed = measure_elapsed(state.neighbors.frame.float(), frames)
        if state.points is None:
            return tracks, self.fusion.without_field(tracks.estimate, scatter, elapsed)

        field = self._read_field(state, window, frames, elapsed, tracks.estimate)
        fused = self.fusion.combine(
            tracks=tracks.estimate,
            field=field,
            error=state.points.error[:, None],
            disagreement=state.disagreement[:, None],
            source=tracks.source,
            is_field_doubtful=self._find_resting_in_plain_area(state, tracks.estimate),
            scatter=scatter,
            elapsed=elapsed,
        )
        evidence = replace(
            tracks.evidence,
            field_distance=(field.xy - tracks.estimate.xy).norm(dim=-1),
            field_visibility=field.support,
            field_error=state.points.error[:, None].expand_as(elapsed),
        )
        return tracks._replace(evidence=evidence), self._continue_from_entry(state, frames, fused)

    def _hand_over_neighbors(self, state: _State, window: int, successor: int) -> Neighbors:
        """Return the neighbors in the next window, with new ones where most do not last there."""
        step = 1 if successor > window else -1
        table, following = self._get_table(window), self._get_table(successor)
        is_ending = following.find_ending(step)[following.match_rows(table.ids).to(self.device)]
        size = BATCH_POSITIONS[self.device.type] // SEARCH_POSITIONS

        def hand_over(batch: _State) -> Neighbors:
            neighbors = batch.neighbors
            needs_new = (neighbors.weight * is_ending[neighbors.index]).sum(1) > MAX_ENDING_WEIGHT
            if needs_new.any() and not is_ending.all():
                chosen = self._choose_again(batch.subset(needs_new), window, step, is_ending)
                neighbors = neighbors.subset(torch.ones_like(needs_new))  # a copy
                neighbors.assign(needs_new, chosen)
            neighbors = hand_over_neighbors(neighbors, table, following)
            if neighbors.is_replaced.any():
                entry = neighbors.entry_frame[:1].cpu().numpy()
                tracks = self._interpolate(replace(batch, neighbors=neighbors), successor, entry)
                neighbors.entry_xy = tracks.estimate.xy[:, 0]
            return neighbors

        return state.map_batches(hand_over, size)

    def _choose_again(self, state: _State, window: int, step: int, excluded: Tensor) -> Neighbors:
        """Choose new neighbors at a late sighting in a window, in the direction `step`.

        A hidden query thus does not continue on its occluder. A query keeps its neighbors if it is
        never seen, or if the new ones move otherwise than it does.
        """
        table = self._get_table(window)
        columns = evenly_spaced_indices(len(table.span), NUM_SIGHTING_FRAMES)
        frames = table.span.start + columns
        tracks = self._interpolate(state, window, frames)
        xy, variance, support = tracks.estimate
        lateness = step * torch.linspace(0, 1e-3, len(frames), device=self.device)  # breaks ties
        best = (support.clamp(max=CLEAR_SUPPORT) + lateness).argmax(1)
        cells = torch.arange(len(state), device=self.device), best

        # A sighting may lie at the outline of an occluder, which only the path tells apart.
        weight = (HIDDEN_WEIGHT + support) * _is_tracked(variance)
        known = KnownPaths(torch.from_numpy(frames).to(self.device), xy, weight)
        found = NeighborSearch().find(table, known.frames[best], xy[cells], excluded, known)
        so_far = tracks.jacobian[cells], variance[cells], tracks.link_variance[cells]
        neighbors = replace_neighbors(state.neighbors, found, table, *so_far)

        new = self._interpolate(replace(state, neighbors=neighbors), window, frames).estimate
        weight = weight * _is_tracked(new.variance)
        agrees = (new.xy - xy).norm(dim=-1) < CONFIDENCE_RADIUS_PX * table.scale
        is_kept = 2 * (weight * agrees).sum(1) <= weight.sum(1)
        is_kept |= support[cells] <= self.fusion.visible_support
        neighbors = neighbors.subset(torch.ones_like(is_kept))  # a copy
        neighbors.assign(is_kept, state.neighbors.subset(is_kept))
        return neighbors

    def _track_batch(self, state: _State, window: int, frames: np.ndarray) -> Located:
        """Fuse the sources in frames (F,), and add the error ellipses and flags of the tracks."""
        tracks, fused = self.fuse(state, window, frames)
        at_query = measure_elapsed(state.neighbors.frame.float(), frames) == 0
        visibility = fused.visibility.masked_fill(at_query, 1)
        sigma = _add_shared_errors(fused.sigma, tracks).masked_fill(at_query, 0)
        aspect, correlation = _compute_ellipse_shape(tracks.scatter, self.fusion.min_term_px)
        is_refutable = has_trait(tracks.source, Trait.REFUTABLE)
        estimate = TrackEstimate(
            xy=fused.xy,
            jacobian=tracks.jacobian,
            visibility=visibility,
            lost=~self._find_reached(state, frames, tracks),
            sigma=sigma + MIN_SIGMA_PX,
            aspect=aspect,
            correlation=correlation,
            source=_rank_sources(tracks, by_field=fused.field_weight > 0),
            unverified=(visibility > VISIBLE_PROBABILITY) & is_refutable,
            mismatched=torch.zeros_like(at_query),
        )
        return Located(estimate, tracks.evidence)

    def _read_field(
        self, state: _State, window: int, frames: np.ndarray, elapsed: Tensor, tracks: Estimate
    ) -> Estimate:
        """Return the field's estimate in frames (F,), anchored to that of the long tracks."""
        assert self._fields is not None and state.points is not None
        moved = self._fields.track(state.points, window, window, frames)
        scale = self.fusion.scale
        sigma = scale * predict_sigma(state.points.error[:, None], elapsed, moved.visibility)
        field = Estimate(moved.xy, variance=sigma.square(), support=moved.visibility)
        return anchor_field(field, tracks, frames, self._key_frames, scale)

    def _find_resting_in_plain_area(self, state: _State, tracks: Estimate) -> Tensor:
        """Return a mask (N, F) of the positions at which a query in a plain area has not moved."""
        travel = (tracks.xy - state.neighbors.xy[:, None]).norm(dim=-1)
        return (travel < MAX_RESTING_PX * self.fusion.scale) & state.is_plain[:, None]

    def _continue_from_entry(self, state: _State, frames: np.ndarray, fused: Fused) -> Fused:
        """Take over from the position of the previous window, whose field differs slightly."""
        at_entry = torch.from_numpy(frames).to(self.device) == state.entry_frame[:, None]
        xy = torch.where(at_entry[..., None], state.entry_xy[:, None], fused.xy)
        return fused._replace(xy=xy)

    def _find_reached(self, state: _State, frames: np.ndarray, tracks: Interpolation) -> Tensor:
        """Return a mask (N, F) of the frames to which flow, a link or the source itself leads."""
        connected = self._scene.are_connected(state.neighbors.frame.cpu().numpy(), frames)
        is_bridged = tracks.is_linked | has_trait(tracks.source, Trait.BRIDGES_GAPS)
        return is_bridged | torch.from_numpy(connected).to(self.device)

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
            # A limb that the field has left behind may still be rendered well, as the background.
            is_missed = self._get_table(window).is_missed[batch.neighbors.index]
            missed_share = (batch.neighbors.weight * is_missed).sum(1)
            disagreement = disagreement.masked_fill(missed_share > 0.5, torch.inf)
            return replace(batch, disagreement=disagreement.maximum(batch.disagreement))

        return state.map_batches(probe_batch, BATCH_POSITIONS[self.device.type] // len(probes))

    def _get_table(self, window: int) -> TrackTable:
        return self._get_interpolator(window).table

    def _interpolate(self, state: _State, window: int, frames: np.ndarray) -> Interpolation:
        interpolator = self._get_interpolator(window)
        home_span = self.windows.spans[int(state.home[0])]
        home = interpolator.table.locate_tracks(home_span, self._read)
        return interpolator.interpolate(state.neighbors, frames, home)


def _is_tracked(variance: Tensor) -> Tensor:
    """Return a mask of the positions whose neighbors have begun and not ended, by variance."""
    return variance < (UNKNOWN_SIGMA_PX / 2) ** 2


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
        images = np.require(store.frames[frames], requirements=["W", "E"])  # copies a mapped file
        video = torch.from_numpy(images).to(device)
        jacobians = estimate_jacobians(tracks, store.size).to(device)
        noise = torch.tensor(list(map(estimate_noise, images)))
        is_missed = None
    else:
        reader = fields.get_reader(window)
        video = reader.frames
        noise = reader.noise
        tracks, jacobians, is_missed = attach_to_field(tracks, reader)

    labels = store.tracked_labels
    labels = None if labels is None else labels[frames]
    static = _read_used_surfaces(store, tracks, span)
    table = TrackTable(tracks, jacobians, span, video, 255 * noise, labels, static, is_missed)
    return TrackInterpolator(table)


def _read_used_surfaces(store: Store, tracks: LongTracks, span: range) -> np.ndarray | None:
    """Return labels (T, h, w) of the static surfaces whose paths the long tracks take, if any."""
    is_used = has_trait(tracks.source, Trait.STATIONARY) & tracks.is_confident
    rows, columns = is_used.cpu().numpy().nonzero()
    if not len(rows):
        return None
    labels = np.stack([read_bare_surfaces(store, t) for t in span])
    used = labels[columns, *locate_pixels(tracks.xy.cpu().numpy()[rows, columns], store.size)]
    return labels * np.isin(labels, used)


def _add_shared_errors(sigma: Tensor, tracks: Interpolation) -> Tensor:
    """Widen the provisional sigma (N, F) by the errors that the long tracks' scatter lacks."""
    shared_sigma = tracks.estimate.variance.sqrt() * has_trait(tracks.source, Trait.SHARES_ERROR)
    return sigma.maximum(shared_sigma).hypot(tracks.link_variance.sqrt())


def _rank_sources(tracks: Interpolation, by_field: Tensor) -> Tensor:
    """Return the source of each position and its runner-up (N, F, 2), for `TrackEstimate.source`.

    Args:
        tracks: The tracks according to the long tracks.
        by_field: (N, F) mask of the positions to which the field contributes.
    """
    source = tracks.source
    keeps_name = has_trait(source, Trait.ASSUMED | Trait.INDEPENDENT)
    without_field = source.masked_fill(~keeps_name, LONG_TRACKS)
    without_field = without_field.masked_fill(tracks.is_linked, REDETECTED)
    best = without_field.masked_fill(by_field, FIELD)
    runner_up = torch.where(by_field | tracks.is_linked, without_field, source)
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
