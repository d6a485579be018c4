"""`MotionField`, the public interface to the fitted field of a whole video.

It validates its arguments, and converts between video pixels and the processing pixels in which
`omni.field.handover` follows points through the windows.

Shapes: N points, M times, S samples per ray, H x W pixels.
"""

import copy
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass
from functools import partial
from typing import NamedTuple, Self

import numpy as np
import torch
from numpy.typing import ArrayLike
from torch import Tensor, nn

from omni.errors import OmniError
from omni.field.handover import BATCH_POSITIONS, FieldPoints, WindowFields
from omni.field.model.field import Field
from omni.field.model.rendering import composite
from omni.field.reader import FieldReader, Seeds, WindowTracks
from omni.field.windows import Route
from omni.geometry.coords import pixel_centers, rescale, tolerance_scale
from omni.geometry.queries import QueryOrder, check_queries, check_times, convert_queries
from omni.geometry.records import ArrayRecord
from omni.runtime.isolation import isolate_methods
from omni.storage.store import Store

__all__ = ["WELL_RENDERED_ERROR", "Band", "FieldTracks", "MotionField", "Surfaces", "predict_sigma"]

WELL_RENDERED_ERROR = 1.0
"""Rendering error, in noise levels, below which the field is reliable without further evidence."""

MIN_ERROR = 0.1
"""Lower bound on the rendering error in sigma. A surface without texture renders exactly."""

MAX_ERROR = 10.0
"""Rendering error of the times that no volume reaches."""

SIGMA_COEFFICIENTS = (0.501, 0.98, 0.36, 1.66)
"""(a, b, c, d) of `sigma = a error^b elapsed^c exp(d (1 - visibility))`, in pixels at a 256 px
short side. They are fitted to generated clips by `scripts/calibrate_field.py`."""


class Surfaces(NamedTuple):
    """The samples along rays, from front to back.

    Attributes:
        weight: (..., S) rendering weights, which sum to 1.
        depth: (..., S) depths.
        canonical: (..., S, 3) positions in the canonical volume.
        color: (..., S, 3) colors, nominally in [0, 1].
        label: (..., S) label of the segmented object in each sample's depth band, or 0.
        error: (...) difference between the rendered and the observed color, in noise levels.
    """

    weight: Tensor
    depth: Tensor
    canonical: Tensor
    color: Tensor
    label: Tensor
    error: Tensor


class Band(NamedTuple):
    """A range of depths that holds surfaces that move together. Space between bands is empty.

    Attributes:
        near: Smallest depth.
        far: Largest depth. It equals `near` for a plane.
        label: Label of the segmented object in the band, or 0.
    """

    near: int
    far: int
    label: int


@dataclass
class FieldTracks(ArrayRecord):
    """Tracks from the field alone, with the evidence for them. All arrays are float32.

    Attributes:
        xy: (N, M, 2) positions in video pixels.
        visibility: (N, M) probability that the point is visible.
        sigma: (N, M) standard deviation per axis, in video pixels.
        error: (N, M) mean rendering error along the track, in noise levels; see
            `WELL_RENDERED_ERROR`.
        depth: (N, M) depth of the point.
        occluder: (N, M) depth of the surface that covers the point, or NaN if none does.
    """

    xy: np.ndarray
    visibility: np.ndarray
    sigma: np.ndarray
    error: np.ndarray
    depth: np.ndarray
    occluder: np.ndarray


@isolate_methods(differentiable=True)
class MotionField(nn.Module):
    """The motion, density and color of a video at any position and time.

    Use `Run.field` to get one. Positions are (x, y) in pixels of the original video. Times are
    frame indices, which may be fractional. Arguments may be tensors, arrays or numbers, and are
    broadcast against each other. Results are float32 tensors on the field's device, also
    under autocast. They have gradients if an argument requires them and the caller's mode allows.

    Depth is an order, not a distance: 0 is nearest. A long video has several canonical volumes, so
    depths and canonical positions are only comparable within `select_volume`. Volumes are loaded on
    demand, and only the recently used ones are among the parameters, which are frozen.

    Args:
        store: Preprocessed video that the field was fitted to.
        spans: Frames of each window, in temporal order.
        load: Function that loads the field of a window by its index.
        device: Device to compute on.

    Attributes:
        frames: Range from the first to the last frame that the field covers.
        window_fields: The fields of the windows, for trackers that work in processing pixels.

    Examples:
        >>> xy = torch.tensor([[95.0, 103.0]], requires_grad=True)
        >>> moved = run.field(xy, source=0, target=12.5)  # doctest: +SKIP
        >>> color, depth = run.field.render(12.5)  # doctest: +SKIP
    """

    def __init__(
        self,
        store: Store,
        spans: Sequence[range],
        load: Callable[[int], Field],
        device: torch.device,
    ):
        super().__init__()
        self.frames = range(spans[0].start, spans[-1].stop)
        self._store = store
        # Closures could not be pickled.
        self.window_fields = WindowFields(spans, partial(_load_reader, store, spans, load), device)

    @classmethod
    def single(cls, store: Store, field: Field) -> Self:
        """Wrap a field that covers all frames of a store."""
        return cls(store, [range(field.num_frames)], [field].__getitem__, field.gain.device)

    @property
    def device(self) -> torch.device:
        """Device on which the field is evaluated."""
        return self.window_fields.device

    def extra_repr(self) -> str:
        """Describe the extent of the field."""
        return f"frames={self.frames}, volumes={len(self.window_fields.windows.spans)}"

    def forward(
        self,
        xy: ArrayLike | Tensor,
        source: ArrayLike | Tensor,
        target: ArrayLike | Tensor,
        depth: ArrayLike | Tensor | None = None,
    ) -> Tensor:
        """Map points from one time to another, differentiably in the positions and the times.

        Args:
            xy: (..., 2) positions at the source times.
            source: (...) source times.
            target: (...) target times.
            depth: (...) depths at the source times. Defaults to the visible surfaces.

        Returns:
            (..., 2) positions at the target times, also of points that are occluded then. They are
            NaN where the field does not connect the two times, as across a cut, or if the depth
            is NaN.

        Raises:
            OmniError: The shapes do not match, or a time is outside the video.
        """
        depth = self.find_depth(xy, source) if depth is None else depth
        shape, points, sources, targets, depths = self._flatten(xy, source, target, depth=depth)
        moved = self.window_fields.map_points(Seeds(points, sources, depths), targets)

        # Two windows disagree slightly, so bridge the frame in which one takes over.
        seams = np.flatnonzero(self.window_fields.windows.find_seams(_to_array(targets)))
        if len(seams):
            seeds = Seeds(points, sources, depths).select(seams)
            times = targets[seams]
            frames = times.detach().floor()
            before = self.window_fields.map_points(seeds, frames)
            after = self.window_fields.map_points(seeds, frames + 1)
            fraction = self._to_tensor(times.frac()[:, None])
            moved[seams] = torch.lerp(before, after, fraction)

        moved = moved.masked_fill(depths.isnan()[:, None], torch.nan)
        return self._store.region.to_original(moved).view(*shape, 2)

    def find_depth(self, xy: ArrayLike | Tensor, time: ArrayLike | Tensor) -> Tensor:
        """Return the depth (...) of the surface that is visible at positions (..., 2).

        It is NaN at times that the field does not cover. See `forward` for the errors.
        """
        shape, points, times = self._flatten(xy, time)
        batch_size = self._batch_size // 4  # each point casts the rays of a whole patch

        depth = points.new_full((len(points),), torch.nan)
        for window, rows in self.window_fields.group_by_window(times):
            reader = self.window_fields.get_reader(window)
            xy_batches = points[rows].split(batch_size)
            time_batches = self.window_fields.to_window(times[rows], window).split(batch_size)
            depth[rows] = torch.cat(list(map(reader.locate, xy_batches, time_batches, strict=True)))
        return depth.view(shape)

    def cast(self, xy: ArrayLike | Tensor, time: float) -> Surfaces:
        """Return the surfaces along the rays through positions (..., 2) at one time.

        Raises:
            OmniError: The positions have the wrong shape, or the field does not cover the time.
        """
        window = self._require_window(time)
        shape, points = self._flatten(xy)
        reader = self.window_fields.get_reader(window)
        local_time = self.window_fields.to_window(_to_host(time), window)
        rays, _, error = reader.compare(points, local_time)
        labels = reader.field.bijection.bands.labels[rays.depth.long()]

        def unflatten(samples: Tensor) -> Tensor:
            """Rearrange values (S, N, ...) as (*shape, S, ...)."""
            by_ray = samples.movedim(0, 1)
            return by_ray.view(*shape, *by_ray.shape[1:])

        return Surfaces(
            weight=unflatten(rays.weight),
            depth=unflatten(rays.depth),
            canonical=unflatten(rays.canonical),
            color=unflatten(rays.color),
            label=unflatten(labels),
            error=error.view(shape),
        )

    def render(self, time: float, *, size: tuple[int, int] | None = None) -> tuple[Tensor, Tensor]:
        """Render the processed region of the video at one time.

        Args:
            time: Time in frames.
            size: Size (H, W) of the images. Defaults to the size of the region in the video.

        Returns:
            (H, W, 3) color in [0, 1] and (H, W) depth.

        Raises:
            OmniError: The field does not cover the time, or the size is not positive.
        """
        window = self._require_window(time)
        size = _check_size(self._store.region.extent if size is None else size)
        field = self.window_fields.get_reader(window).field
        local_time = self.window_fields.to_window(_to_host(time), window)
        pixels = self._to_tensor(rescale(pixel_centers(size), size, field.size)).flatten(0, 1)

        parts = []
        for batch in pixels.split(self._batch_size):
            rays = field.cast(batch, local_time)
            color_and_depth = torch.cat([rays.color, rays.depth[..., None]], -1)
            parts.append(composite(rays.weight, color_and_depth))

        image = torch.cat(parts).view(*size, 4)
        color = image[..., :3].clamp(0, 1)
        depth = image[..., 3]
        return color, depth

    @torch.no_grad()
    def track(
        self, query_points: ArrayLike, times: ArrayLike | None = None, *, order: QueryOrder = "tyx"
    ) -> FieldTracks:
        """Track queries (N, 3) as (t, y, x) to times (M,), which default to every frame.

        At times that the field does not reach, a point stays at its query and is invisible.
        See `Run.tracks` for `order`.

        Raises:
            OmniError: A query or time is outside the video.
        """
        store = self._store
        queries = convert_queries(_to_array(query_points), order)
        queries = check_queries(queries, store.num_frames, store.region)
        times = np.arange(store.num_frames) if times is None else _to_array(times)
        times = check_times(times, store.num_frames)
        query_xy = store.region.query_positions(queries)
        query_times = queries[:, 0]

        # These values remain at the times that the field does not reach.
        shape = (len(queries), len(times))
        xy = np.full((*shape, 2), query_xy[:, None], np.float32)
        depth = np.full(shape, np.nan, np.float32)
        visibility = np.zeros(shape, np.float32)
        occluder = np.full(shape, np.nan, np.float32)
        error = np.full(shape, MAX_ERROR, np.float32)
        for cells, points, tracks in self._track_by_window(query_xy, query_times, times):
            xy[cells] = tracks.xy.cpu().numpy()
            depth[cells] = tracks.depth.cpu().numpy()
            visibility[cells] = tracks.visibility.cpu().numpy()
            occluder[cells] = tracks.occluder.cpu().numpy()
            error[cells] = points.error[:, None].cpu().numpy()

        elapsed = _to_host(np.abs(times - query_times[:, None]))
        sigma = predict_sigma(_to_host(error), elapsed, _to_host(visibility)).numpy()
        sigma = sigma * tolerance_scale(store.size) / store.region.scale
        return FieldTracks(store.region.to_original(xy), visibility, sigma, error, depth, occluder)

    def covers(self, time: float) -> bool:
        """Return whether the field exists at a time. It lacks single-frame shots, for example."""
        if not 0 <= time <= self._store.num_frames - 1:
            return False
        windows = self.window_fields.windows
        nearest = int(windows.find(time))
        return bool(windows.covers(nearest, time))

    def select_volume(self, time: float) -> MotionField:
        """Restrict the field to the frames that share the canonical volume of a time.

        Raises:
            OmniError: The field does not cover the time.
        """
        window = self._require_window(time)
        span = self.window_fields.windows.spans[window]
        reader = self.window_fields.get_reader(window)

        # A shallow copy shares the dict of submodules, so setting an attribute would change both.
        view = copy.copy(self)
        view._modules = {"window_fields": WindowFields([span], [reader].__getitem__, self.device)}
        view.frames = span
        return view

    def list_volumes(self) -> list[float]:
        """List one time for each canonical volume, by which `select_volume` selects it."""
        return [(span[0] + span[-1]) / 2 for span in self.window_fields.windows.spans]

    def list_bands(self, time: float) -> list[Band]:
        """List the depth bands at a time, from front to back.

        Raises:
            OmniError: The field does not cover the time.
        """
        window = self._require_window(time)
        bands = self.window_fields.get_reader(window).field.bijection.bands
        knots = torch.column_stack([bands.limits.long(), bands.labels]).tolist()
        return sorted({Band(near, far, label) for near, far, label in knots})

    @property
    def _batch_size(self) -> int:
        return BATCH_POSITIONS[self.device.type]

    def _track_by_window(
        self, query_xy: np.ndarray, query_times: np.ndarray, times: np.ndarray
    ) -> Iterator[tuple[tuple[np.ndarray, ...], FieldPoints, WindowTracks]]:
        """Track queries (N, 2), in processing pixels, from their own times (N,) to times (M,).

        Yields:
            An index into arrays (N, M), and the points and tracks of one window that belong there.
        """
        fields = self.window_fields
        groups = list(fields.group_by_window(torch.from_numpy(query_times)))
        assigned = {home: fields.windows.assign_times(home, times) for home, _ in groups}
        routes = [Route.from_assignment(home, assigned[home]) for home, _ in groups]

        def start(batch: int) -> FieldPoints:
            home, rows = groups[batch]
            xy = self._to_tensor(query_xy[rows])
            return fields.start(home, xy, torch.from_numpy(query_times[rows]))

        for batch, window, points in fields.windows.sweep(routes, start, fields.hand_over):
            home, rows = groups[batch]
            columns = np.flatnonzero(assigned[home] == window)
            yield np.ix_(rows, columns), points, fields.track(points, window, home, times[columns])

    def _require_window(self, time: float) -> int:
        """Return the window of a single time, or raise `OmniError` if no window covers it."""
        times = _to_array(time)
        if times.ndim:
            raise OmniError(f"invalid time of shape {times.shape}: give a single number")
        time = float(check_times(times[None], self._store.num_frames)[0])
        if not self.covers(time):
            raise OmniError(
                f"the field does not cover time {time:g}: check `field.covers(time)` first, and "
                "run `omni fit` if the fit is unfinished"
            )
        return int(self.window_fields.windows.find(time))

    def _to_tensor(self, values: ArrayLike | Tensor) -> Tensor:
        """Convert an argument to a float32 tensor on the device, preserving its gradient."""
        tensor = values.float() if isinstance(values, Tensor) else _to_host(values)
        return tensor.to(self.device)

    def _flatten(
        self,
        xy: ArrayLike | Tensor,
        *times: ArrayLike | Tensor,
        depth: ArrayLike | Tensor | None = None,
    ) -> tuple:
        """Broadcast and validate positions, any number of times, and optionally a depth.

        Returns:
            The common shape, the positions (N, 2) in processing pixels, each of the times (N,),
            and the depth (N,) if it is given. Times are on the host, which assigns them to windows
            without waiting for the device.
        """
        try:
            points = self._to_tensor(xy)
            host_times = [_to_host(time) for time in times]
            values = host_times if depth is None else [*host_times, self._to_tensor(depth)]
            shape = np.broadcast_shapes(points.shape[:-1], *(part.shape for part in values))
            if points.shape[-1:] != (2,):
                raise ValueError(f"the positions have shape {tuple(points.shape)}")
        except (RuntimeError, TypeError, ValueError) as error:
            raise OmniError(
                f"invalid points ({error}): give positions (..., 2) as (x, y), and times and "
                "depths that broadcast against (...)"
            ) from None

        for time in host_times:
            check_times(time.detach().numpy().ravel(), self._store.num_frames)

        points = self._store.region.to_processing(points).expand(*shape, 2).reshape(-1, 2)
        return shape, points, *(part.expand(shape).flatten() for part in values)


def predict_sigma(error: Tensor, elapsed: Tensor, visibility: Tensor) -> Tensor:
    """Predict the standard deviation (...) of the field's positions, at a 256 px short side.

    Args:
        error: (...) rendering error of their tracks, in noise levels.
        elapsed: (...) time since the query, in frames.
        visibility: (...) probability that the points are visible.
    """
    scale, error_exponent, time_exponent, occlusion_gain = SIGMA_COEFFICIENTS
    visible_sigma = scale * error.clamp(min=MIN_ERROR) ** error_exponent * elapsed**time_exponent
    return visible_sigma * (occlusion_gain * (1 - visibility)).exp()


def _load_reader(
    store: Store, spans: Sequence[range], load: Callable[[int], Field], index: int
) -> FieldReader:
    span = spans[index]
    return FieldReader(load(index), store.frames[span.start : span.stop])


def _check_size(size: tuple[int, int]) -> tuple[int, int]:
    """Return an image size as two integers, or raise `OmniError` unless both are positive."""
    sides = _to_array(size)
    if sides.shape != (2,) or not ((sides > 0) & (sides % 1 == 0)).all():
        raise OmniError(f"invalid size {size}: give a positive height and width")
    height, width = sides
    return int(height), int(width)


def _to_host(values: ArrayLike | Tensor) -> Tensor:
    """Convert an argument to a float32 tensor on the CPU, preserving its gradient."""
    if isinstance(values, Tensor):
        return values.float().cpu()
    return torch.from_numpy(np.array(values, np.float32))


def _to_array(values: ArrayLike | Tensor) -> np.ndarray:
    """Convert an argument to a float64 array, or raise `OmniError` unless it holds numbers."""
    try:
        return np.asarray(values.detach().cpu() if isinstance(values, Tensor) else values, float)
    except (TypeError, ValueError) as error:
        raise OmniError(f"invalid argument ({error}): give numbers or an array") from None
