"""The tracks of a fitted run: its long tracks, interpolated and combined with the field.

`omni.tracking.interpolation` and `field_weights` give a position in each frame of a window. This
module adds the uncertainty and the times between frames, leads tracks from window to window, and
applies `omni.tracking.patch_alignment` and `linking` to those that are too smooth or lost.

Shapes: N queries, M requested times, F frames. Positions are in processing pixels, and `_PX`
constants apply at a 256 px short side.
"""

from collections.abc import Callable
from copy import copy
from dataclasses import dataclass, replace
from functools import lru_cache, partial
from typing import NamedTuple, Self

import numpy as np
import torch
from torch import Tensor

from omni.correspondences.flow.graph import FlowGraph
from omni.correspondences.interface import (
    AGREEMENT_RADIUS_PX,
    CUTOUT,
    FIELD,
    IMPORTED,
    LONG_TRACKS,
    MIN_SIGMA_PX,
    REDETECTED,
    FrameQueries,
    estimate_inlier_probability,
)
from omni.correspondences.long_tracks import LongTracks
from omni.correspondences.supervision import track_fully
from omni.correspondences.tracker import FlowTracker
from omni.field.handover import NUM_HANDOVER_FRAMES, FieldPoints, WindowChain
from omni.field.motion import WELL_RENDERED_ERROR, predict_sigma
from omni.field.reader import NUM_PROBE_FRAMES
from omni.field.windows import Windows
from omni.geometry.coords import inside, tolerance_scale
from omni.geometry.records import ArrayRecord
from omni.geometry.splines import catmull_rom_weights
from omni.geometry.subsampling import evenly_spaced_indices
from omni.runtime.progress import Progress
from omni.runtime.threads import chunk_slices
from omni.storage.store import Store
from omni.storage.window import select_window
from omni.tracking.interface import TrackEstimate
from omni.tracking.interpolation import Anchors, TrackInterpolator
from omni.tracking.linking import (
    Appearance,
    DescriptorBasis,
    Links,
    Sightings,
    TrackLinker,
    find_descriptor_basis,
)
from omni.tracking.patch_alignment import PatchAligner
from omni.tracking.trackers.field_weights import measure_contradiction, weight_field
from omni.tracking.visibility.rules import VISIBLE_PROBABILITY

__all__ = ["SIGMA_COEFFICIENTS", "InterpolatingTracker", "compute_sigma"]

VISIBLE_SUPPORT = 0.45
"""Support at which a point is as likely visible as not."""

SUPPORT_SOFTNESS = 0.12
"""Scale of the logistic function that turns the support into a probability."""

SIGMA_COEFFICIENTS = (1.53, 0.31, 0.42, 0.37, 0.1, 0.42)
"""Factor and exponents of sigma as a product of `_FrameTracks.terms`. They are fitted to generated
clips by `scripts/calibrate_field.py`."""

LINK_SIGMA_PX = 5.0
"""Standard deviation of a re-detected position, about a third of the spacing of the features."""

MIN_HANDOVER_VISIBILITY = 0.9
"""Visibility up to which a point is also tracked with flow at a handover. One that has just passed
behind an occluder is still more likely visible than not, but would continue on that occluder."""

MIN_TERM_PX = 0.02
"""Length that is added to those terms, none of which can vouch for a position alone."""

MAX_ELONGATION = 0.5
"""Weight of the scatter of the proposals in the shape of an error ellipse. The rest is a circle."""

BATCH_POSITIONS = {"cpu": 2**15, "cuda": 2**18, "mps": 2**18}
"""Number of positions that are interpolated at once, by device type. Each takes about 1 kB."""


@dataclass
class _State(ArrayRecord):
    """Queries in one window.

    Attributes:
        time: (N,) times of the queries.
        shift: (N, 2) offsets of the queries from their tracks, if they lie between frames.
        anchors: The long tracks that they follow.
        points: The queries in the field.
        contradiction: (N,) extent to which the long tracks contradict the field.
        ceiling: (N,) visibility with which they entered the window. It limits the support from
            the long tracks, but not from the field.
        variance: (N,) variance of the positions at which they entered it.
        seam: (N, 2) positions in the outermost frame of the previous window.
        last_seen: (N,) time at which they were last seen in the previous windows, or else `time`.
        alignment: (N,) extent to which their patches are aligned along their tracks.
        appearance: Their descriptors and labels, if the video has features.
        links: Where they are re-detected in this window.
    """

    time: Tensor
    shift: Tensor
    anchors: Anchors
    points: FieldPoints
    contradiction: Tensor
    ceiling: Tensor
    variance: Tensor
    seam: Tensor
    last_seen: Tensor
    alignment: Tensor | None = None
    appearance: Appearance | None = None
    links: Links | None = None


class _FrameTracks(NamedTuple):
    """Tracks in whole frames.

    Attributes:
        xy: (N, F, 2) positions.
        visibility: (N, F) probability that the point is visible.
        terms: (5, N, F) values in which the log of sigma is linear: the logs of the long tracks'
            sigma, their scatter, the distance to the field's position and the elapsed time, and the
            probability of occlusion.
        scatter: (3, N, F) second moments xx, yy and xy that give the shape of the error.
        source: (N, F) source of the position of the most influential long track.
        by_field: (N, F) mask of the positions that the field confirms or replaces.
        linked: (N, F) mask of the positions that are visible only because they are re-detected.
        by_flow: (N, F, 2) positions according to the long tracks alone.
    """

    xy: Tensor
    visibility: Tensor
    terms: Tensor
    scatter: Tensor
    source: Tensor
    by_field: Tensor
    linked: Tensor
    by_flow: Tensor


class _Window(NamedTuple):
    """The interpolator, the linker and the probe frames of a window.

    Attributes:
        interpolator: Follows its long tracks.
        linker: Re-detects queries among them, if the video has features.
        probes: Frames in which a track is judged, whichever times are requested.
    """

    interpolator: TrackInterpolator
    linker: TrackLinker | None
    probes: np.ndarray


class InterpolatingTracker:
    """A `WindowTracker` that runs on the device of the field.

    Args:
        chain: Fields of the windows.
        read_long_tracks: Returns the long tracks of a window by its index.
        store: Preprocessed video.
        make_flow_tracker: Returns the flow tracker of a window's store. It tracks, on the host,
            only the queries that no long track explains, such as those on a tiny object or
            those that are hidden at a handover. Without it, no optical flow is chained.
    """

    start_share = 0.5

    def __init__(
        self,
        chain: WindowChain,
        read_long_tracks: Callable[[int], LongTracks],
        store: Store,
        make_flow_tracker: Callable[[Store], FlowTracker] | None = None,
    ):
        spans, self._chain, self._store = chain.windows.spans, chain, store
        self.device, self._scale = chain.device, tolerance_scale(store.size)
        self.windows = Windows(spans, store.shots[[span.start for span in spans]].tolist())
        # The caches do not refer to the tracker, so that deleting it unmaps the store at once.
        load = partial(_load_window, chain, read_long_tracks, store, find_descriptor_basis(store))
        self._get_window = lru_cache(2)(load)  # both sides of a handover
        self._get_flow_tracker = make_flow_tracker and lru_cache(2)(
            lambda span: make_flow_tracker(select_window(store, span))
        )

    def without_flow(self) -> Self:
        """Return a tracker that shares the loaded windows, but never chains optical flow."""
        tracker = copy(self)
        tracker._get_flow_tracker = None
        return tracker

    @torch.no_grad()
    def start(self, window: int, xy: Tensor, times: np.ndarray, progress: Progress) -> _State:
        """Find the long tracks and the surface of queries (N, 2) at times (N,)."""
        span, time = self.windows.spans[window], torch.from_numpy(times)
        points = self._chain.start(window, xy, time)
        frames = self._chain.to_window(time.round().clamp(span[0], span[-1]), window)
        between = np.flatnonzero(times % 1)
        if len(between):  # long tracks exist only in whole frames
            xy = xy.clone()
            seeds = points.subset(between).seeds
            xy[between] = self._chain.get_reader(window).move(seeds, frames[between])[:, :2]
        anchors = self._anchor(window, frames, xy)
        state = self._enter(window, anchors, points, time.to(self.device))
        if linker := self._get_window(window).linker:
            state.appearance = linker.describe(
                frames, xy, anchors.index, anchors.weight_long_tracks()
            )
        state = self._probe(state, window)
        for t in np.unique(np.floor(times[between])):
            rows = between[np.floor(times[between]) == t]
            near, weights = self._weight_frames(window, times[rows])
            path = self._track_frames(state.subset(rows), window, window, near).xy
            state.shift[rows] = points.xy[rows] - (weights[..., None] * path).sum(1)
        progress(len(xy))
        return state

    @torch.no_grad()
    def hand_over(self, state: _State, window: int, successor: int) -> _State:
        """Restart the tracks in the next window, from the shared frame that shows them best.

        Across a cutaway, the windows share no frame, and the stored flow carries the points over.
        """
        step, spans = 1 if successor > window else -1, self.windows.spans
        shared = self.windows.find_shared(window, step)
        frames = np.array(shared or spans[window][::step][-1:])
        frames = frames[evenly_spaced_indices(len(frames), NUM_HANDOVER_FRAMES)][::step].copy()
        seen = self.track(state, window, window, frames.astype(float))
        rows = torch.arange(len(state), device=self.device)
        best = (seen.confidence * inside(seen.xy, self._store.size)).max(1).indices
        xy, ceiling = seen.xy[rows, best], seen.visibility[rows, best]
        if shared:
            points = self._chain.hand_over(state.points, window, successor)
            entry = self._chain.to_window(torch.from_numpy(frames), successor)[best]
        else:
            first = spans[successor][::step][0]
            xy, consistent = self._cross_cutaway(xy, int(frames[0]), first)
            points = self._chain.start(successor, xy, torch.full((len(xy),), first))
            entry, ceiling = points.time, ceiling * consistent
        ceiling, sigma = ceiling * inside(xy, self._store.size), seen.sigma[rows, best]
        hidden = (ceiling <= MIN_HANDOVER_VISIBILITY) & (state.ceiling > VISIBLE_PROBABILITY)
        own = None
        if self._get_flow_tracker and len(lost := hidden.nonzero()[:, 0]):
            own = self._track_hidden(state.anchors.subset(lost), window, successor)
            confidence, frame = own.confidence.max(1)
            found = (confidence > VISIBLE_PROBABILITY).nonzero()[:, 0]
            entry, again, frame = entry.clone(), lost[found], frame[found]
            entry[again], ceiling[again] = frame, confidence[found]
            xy[again], sigma[again] = own.xy[found, frame], own.sigma[found, frame]
        entered = self._enter(successor, self._anchor(successor, entry, xy), points, state.time)
        if own is not None:
            entered.anchors.follow_own_tracks(lost, own)
            entered.contradiction[again] = 2 * WELL_RENDERED_ERROR  # it did not see them either
        entered.ceiling, entered.variance, entered.seam = ceiling, sigma.square(), seen.xy[:, -1]
        entered.appearance, entered.last_seen = state.appearance, state.last_seen
        if state.links:
            probes = torch.from_numpy(spans[window].start + self._get_window(window).probes)
            onward = (step * probes.to(state.time)).where(state.links.seen, -torch.inf).amax(1)
            entered.last_seen = step * onward.maximum(step * state.last_seen)
        return self._probe(entered, successor)

    @torch.no_grad()
    def track(self, state: _State, window: int, home: int, times: np.ndarray) -> TrackEstimate:
        """Track the queries to times (M,). Between frames, they follow a Catmull-Rom spline."""
        frames, weights = self._weight_frames(window, times)
        time, span = torch.from_numpy(times).to(state.time), self.windows.spans[window]
        nearest = np.searchsorted(frames, np.rint(times).clip(span[0], span[-1]))
        nearest = torch.from_numpy(nearest).to(self.device)

        def track_batch(batch: _State) -> TrackEstimate:
            tracks = self._track_frames(batch, window, home, frames)
            xy = tracks.xy[:, nearest]
            if (times % 1).any():
                xy = torch.einsum("mf,nfd->nmd", weights, tracks.xy)
            near_query = (1 - (time - batch.time[:, None]).abs()).clamp(min=0)
            xy = xy + near_query[..., None] * batch.shift[:, None]
            start = batch.anchors.frame[:, None] + span.start
            elapsed = torch.from_numpy(frames).to(self.device) != start
            sigma = compute_sigma(tracks.terms) * self._scale * elapsed + MIN_SIGMA_PX
            sigma = sigma.masked_fill(tracks.linked, LINK_SIGMA_PX * self._scale)
            values = torch.stack([tracks.visibility, sigma, *_describe_shape(tracks.scatter)])
            visibility, sigma, aspect, correlation = _interpolate_linearly(values, frames, times)
            linked = tracks.linked[:, nearest]  # which owes nothing to the previous windows
            sigma = (sigma.square() + batch.variance[:, None] * ~linked).sqrt()
            source, by_field = tracks.source[:, nearest], tracks.by_field[:, nearest]
            best = torch.where(source == IMPORTED, source, LONG_TRACKS)
            best = best.masked_fill(linked, REDETECTED)
            visible = visibility > VISIBLE_PROBABILITY
            return TrackEstimate(
                xy=xy,
                visible=visible,
                visibility=visibility,
                confidence=visibility * estimate_inlier_probability(sigma, self._store.size),
                sigma=sigma,
                aspect=aspect,
                correlation=correlation,
                source=torch.stack(
                    [best.masked_fill(by_field, FIELD), torch.where(by_field, best, source)], -1
                ),
                unverified=visible & (source != IMPORTED),
                bridged=(source == CUTOUT) | (source == IMPORTED) | linked,
            )

        return state.map_batches(
            track_batch, BATCH_POSITIONS[self.device.type] // max(len(frames), 8)
        )

    @torch.no_grad()
    def list_sigma_terms(self, state: _State, window: int) -> Tensor:
        """Return the terms (5, N, T) of `compute_sigma` in a home window, to calibrate it."""
        return self._track_frames(state, window, window, np.array(self.windows.spans[window])).terms

    def _anchor(self, window: int, frames: Tensor, xy: Tensor) -> Anchors:
        """Start tracks at positions (N, 2) in frames (N,) that count from the window's start."""
        interpolator = self._get_window(window).interpolator
        size = BATCH_POSITIONS[self.device.type] // 32  # each compares patches at many positions
        parts = map(interpolator.anchor, frames.split(size), xy.split(size))
        anchors = Anchors.concatenate(list(parts))
        if self._get_flow_tracker:
            rows, own = interpolator.find_unexplained(anchors).nonzero()[:, 0], None
            if len(rows):
                queries = FrameQueries(frames[rows].cpu().numpy(), xy[rows].cpu().numpy())
                flow = self._get_flow_tracker(self.windows.spans[window])
                own = track_fully(flow, queries, len(queries))
            anchors = interpolator.add_own_tracks(anchors, rows, own)
        return anchors

    def _enter(self, window: int, anchors: Anchors, points: FieldPoints, time: Tensor) -> _State:
        """Return the state of queries that are visible where they enter a window."""
        (interpolator, _, probes), xy = self._get_window(window), anchors.xy
        reader = self._chain.get_reader(window)
        local, contradiction = torch.from_numpy(probes).to(self.device), torch.empty_like(time)
        for part in chunk_slices(len(xy), BATCH_POSITIONS[self.device.type] // len(probes)):
            tracks = interpolator.interpolate(anchors.subset(part), probes)
            canonical = reader.to_canonical(points.subset(part).seeds)[:, None]
            moved = reader.field.bijection.inverse(canonical, local)[..., :2]
            contradiction[part] = measure_contradiction(tracks, moved, self._scale)
        zero = torch.zeros_like(time)
        return _State(
            time, torch.zeros_like(xy), anchors, points, contradiction, zero + 1, zero, xy, time
        )

    def _probe(self, state: _State, window: int) -> _State:
        """Decide from the probe frames which queries to align, and where they are re-detected."""
        (_, linker, probes), video = self._get_window(window), self._chain.get_reader(window).frames
        start, local = self.windows.spans[window].start, torch.from_numpy(probes).to(self.device)

        def probe_batch(batch: _State) -> _State:
            tracks, entry = self._track_frames(batch, window, window, start + probes), batch.anchors
            xy = torch.cat([tracks.xy, entry.xy[:, None]], 1)
            seen = torch.column_stack([tracks.visibility, batch.ceiling]) > VISIBLE_PROBABILITY
            seen &= inside(xy, self._store.size)
            aligner, links = PatchAligner(video, entry.frame, entry.xy), None
            compared = seen[:, :-1] & seen[:, -1:] & (local != entry.frame[:, None])
            alignment = aligner.judge(local, tracks.xy, tracks.by_flow, compared)
            if linker and batch.appearance:
                frames = torch.column_stack([local.expand(len(batch), -1), entry.frame])
                links = linker.link(
                    batch.appearance, Sightings(frames, xy, seen, batch.last_seen - start)
                )
            return replace(batch, alignment=alignment, links=links)

        return state.map_batches(probe_batch, BATCH_POSITIONS[self.device.type] // len(probes))

    def _track_hidden(self, anchors: Anchors, window: int, successor: int) -> LongTracks:
        """Track points that a handover does not see with flow, and return the successor's frames.

        No long track can follow them, because each ends with its window.
        """
        assert self._get_flow_tracker is not None
        old, new = (self.windows.spans[index] for index in (window, successor))
        both = range(min(old.start, new.start), max(old.stop, new.stop))
        frames = anchors.frame.cpu().numpy() + old.start - both.start
        queries = FrameQueries(frames, anchors.xy.cpu().numpy())
        tracks = track_fully(self._get_flow_tracker(both), queries, len(queries))
        inner = slice(new.start - both.start, new.stop - both.start)
        return LongTracks(*(values[:, inner].to(self.device) for values in vars(tracks).values()))

    def _cross_cutaway(self, xy: Tensor, source: int, target: int) -> tuple[Tensor, Tensor]:
        """Move points (N, 2) along a stored flow, and mark (N,) where it is reliable."""
        moved, error = FlowGraph(self._store).advect(source, target, xy.cpu().numpy())
        reliable = error < AGREEMENT_RADIUS_PX * self._scale
        return torch.from_numpy(moved).to(self.device), torch.from_numpy(reliable).to(self.device)

    def _track_frames(
        self, state: _State, window: int, home: int, frames: np.ndarray
    ) -> _FrameTracks:
        """Track queries to ascending frames (F,) of a window."""
        local = frames - self.windows.spans[window].start
        interpolator, linker, _ = self._get_window(window)
        tracks = interpolator.interpolate(state.anchors, local)
        field, error = self._chain.track(state.points, window, window, frames), state.points.error
        columns = torch.from_numpy(local).to(self.device)
        elapsed = (columns - state.anchors.frame[:, None]).abs()
        field_sigma = predict_sigma(error[:, None], elapsed, field.visibility)
        # A point that entered the window hidden follows the long tracks of its occluder.
        tracks = tracks._replace(support=tracks.support.minimum(state.ceiling[:, None]))
        position, visibility = weight_field(
            tracks, field, field_sigma, error, state.contradiction * state.ceiling, self._scale
        )
        blind = state.ceiling <= MIN_HANDOVER_VISIBILITY
        if state.anchors.own is not None:
            blind &= state.anchors.distance[:, -1].isinf()
        position, visibility = (v.masked_fill(blind[:, None], 1) for v in (position, visibility))
        xy = tracks.xy.lerp(field.xy, (position * (elapsed > 0))[..., None])
        support = tracks.support.lerp(field.visibility, visibility)
        visibility = ((support - VISIBLE_SUPPORT) / SUPPORT_SOFTNESS).sigmoid()
        visibility = torch.where(elapsed == 0, state.ceiling[:, None], visibility)
        if state.alignment is not None and len(rows := state.alignment.nonzero()[:, 0]):
            video, anchors = self._chain.get_reader(window).frames, state.anchors.subset(rows)
            aligned = PatchAligner(video, anchors.frame, anchors.xy).align(columns, xy[rows])
            share = state.alignment[rows, None] * (visibility[rows] > VISIBLE_PROBABILITY)
            xy[rows] = xy[rows].lerp(aligned, share[..., None])
        linked = torch.zeros_like(visibility, dtype=torch.bool)
        if linker and state.links and len(rows := state.links.found.any(1).nonzero()[:, 0]):
            moved, confidence = linker.carry(state.links.subset(rows), columns, xy[rows])
            lost = (visibility[rows] <= VISIBLE_PROBABILITY) | ~inside(xy[rows], self._store.size)
            linked[rows] = lost & (confidence > VISIBLE_PROBABILITY)
            xy[rows] = moved.where(lost[..., None], xy[rows])
            visibility[rows] = confidence.where(linked[rows], visibility[rows])
        if (seam := self.windows.find_seam(window, home)) and seam[0] in frames:
            xy[:, int(np.searchsorted(frames, seam[0]))] = state.seam
        # Beyond the radius, one of them has failed, which says no more about the other.
        distance = (field.xy - tracks.xy).norm(dim=-1).clamp(max=AGREEMENT_RADIUS_PX * self._scale)
        lengths = torch.stack([tracks.sigma, tracks.scatter[:2].sum(0).sqrt(), distance])
        others = torch.stack([elapsed.clamp(min=1).float().log(), 1 - visibility])
        terms = torch.cat([(lengths / self._scale + MIN_TERM_PX).log(), others])
        return _FrameTracks(
            xy,
            visibility,
            terms,
            tracks.scatter,
            tracks.source,
            (position > 0) & ~linked,
            linked,
            tracks.xy,
        )

    def _weight_frames(self, window: int, times: np.ndarray) -> tuple[np.ndarray, Tensor]:
        """Return the frames (F,) on which times (M,) depend, and their weights (M, F)."""
        span = self.windows.spans[window]
        index, weights = catmull_rom_weights(torch.from_numpy(times - span.start), len(span))
        matrix = weights.new_zeros(len(times), len(span)).scatter_add_(1, index, weights)
        used = np.flatnonzero(matrix.any(0))
        return used + span.start, matrix[:, used].float().to(self.device)


def _load_window(
    chain: WindowChain,
    read_long_tracks: Callable[[int], LongTracks],
    store: Store,
    basis: DescriptorBasis | None,
    window: int,
) -> _Window:
    tracks, part = read_long_tracks(window), select_window(store, chain.windows.spans[window])
    probes = evenly_spaced_indices(part.num_frames, NUM_PROBE_FRAMES)
    linker = basis and TrackLinker(tracks, part, basis, probes, chain.device)
    return _Window(TrackInterpolator(tracks, chain.get_reader(window), part.labels), linker, probes)


def compute_sigma(terms: Tensor) -> Tensor:
    """Return sigma (...) at a 256 px short side, given `_FrameTracks.terms` (5, ...)."""
    factor, *exponents = SIGMA_COEFFICIENTS
    weighted = [exponent * term for exponent, term in zip(exponents, terms, strict=True)]
    return factor * torch.stack(weighted).sum(0).exp()


def _describe_shape(scatter: Tensor) -> tuple[Tensor, Tensor]:
    """Return the aspect and the correlation (...) of error ellipses, given moments (3, ...).

    Proposals scatter along the direction in which the motion is ambiguous, such as an edge.
    """
    xx, yy, xy = scatter
    circle = (1 - MAX_ELONGATION) / MAX_ELONGATION * (xx + yy) / 2 + MIN_TERM_PX**2
    xx, yy = xx + circle, yy + circle
    return (xx / yy).sqrt(), xy / (xx * yy).sqrt()


def _interpolate_linearly(values: Tensor, frames: np.ndarray, times: np.ndarray) -> Tensor:
    """Interpolate values (..., F) of ascending frames (F,) at times (M,)."""
    position = torch.from_numpy(np.interp(times, frames, np.arange(len(frames)))).to(values)
    before, after = (values[..., index.long()] for index in (position.floor(), position.ceil()))
    return before.lerp(after, position.frac())
