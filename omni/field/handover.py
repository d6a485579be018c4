"""Follow points through the fields of consecutive windows, which are loaded on demand.

A point is handed over from one window to the next in the frames that they share.

Shapes: N points, M times, P points of a patch. Positions are in processing pixels. Times are frames
of the whole video and are kept on the host, until `to_window` converts them.
"""

from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass

import numpy as np
import torch
from torch import Tensor, nn

from omni.field.reader import SAME_POINT_PX, FieldReader, Seeds, WindowTracks
from omni.field.windows import Route, Windows
from omni.geometry.coords import tolerance_scale
from omni.geometry.records import ArrayRecord
from omni.runtime.forking import ForkSafeLock

__all__ = ["BATCH_POSITIONS", "FieldPoints", "WindowFields"]

NUM_HANDOVER_FRAMES = 5
"""Number of frames shared by two windows in which a point may be handed over."""

BATCH_POSITIONS = {"cpu": 2**14, "cuda": 2**16, "mps": 2**16}
"""Number of positions that are evaluated at once, by device type. With wide MLP couplings, each
takes about 50 kB."""

MIN_POSITIONS_PER_POINT = 8
"""Positions that a point counts as in a batch. Even at one time, a patch around it is evaluated."""

_CACHE_LOCK = ForkSafeLock()
"""Guards the loaded readers. As an attribute, it would prevent pickling and copying a field."""


@dataclass
class FieldPoints(ArrayRecord):
    """Points in the field of one window, from which they can be tracked to any of its times.

    Attributes:
        xy: (N, 2) positions at which they entered the window.
        time: (N,) times of these positions, counted from the start of the window.
        depth: (N,) depths there.
        patch: (N, P, 3) colors around their queries.
        error: (N,) largest mean rendering error of the windows so far, in noise levels.
        seam: (N, 2) positions in the outermost frame of the previous window, or else at the query.
    """

    xy: Tensor
    time: Tensor
    depth: Tensor
    patch: Tensor
    error: Tensor
    seam: Tensor

    @property
    def seeds(self) -> Seeds:
        """The 3D points."""
        return Seeds(self.xy, self.time, self.depth)


class WindowFields(nn.Module):
    """The fields of a video's windows, of which the recently used ones are in memory.

    Args:
        spans: Frames of each window, in temporal order.
        load: Function that loads the reader of a window by its index.
        device: Device to compute on.

    Attributes:
        windows: Frames of the windows.
    """

    _anchor: Tensor

    def __init__(
        self, spans: Sequence[range], load: Callable[[int], FieldReader], device: torch.device
    ):
        super().__init__()
        self.windows = Windows(spans)
        self._load = load
        self._readers = nn.ModuleDict()
        # An empty buffer follows `Module.to`, and so records the device for windows loaded later.
        self.register_buffer("_anchor", torch.zeros(0, device=device), persistent=False)
        self.get_reader(0)

    @property
    def device(self) -> torch.device:
        """Device on which the fields are evaluated."""
        return self._anchor.device

    def map_points(self, seeds: Seeds, target: Tensor) -> Tensor:
        """Map N points to the times `target` (N,), giving (N, 2) positions; NaN if unreachable."""
        target_times = np.asarray(target.detach(), float)
        groups = list(self.group_by_window(seeds.time))
        assigned = []
        routes = []
        for home, rows in groups:
            target_windows = self.windows.assign_times(home, target_times[rows])
            assigned.append(target_windows)
            routes.append(Route.from_assignment(home, target_windows))

        def start(batch: int) -> Seeds:
            home, rows = groups[batch]
            time = self.to_window(seeds.time[rows], home, seeds.xy, seeds.depth)
            return Seeds(seeds.xy[rows], time, seeds.depth[rows])

        moved = torch.full_like(seeds.xy, torch.nan)
        for batch, window, entered in self.windows.sweep(routes, start, self._hand_over_seeds):
            _, batch_rows = groups[batch]
            ending_here = np.flatnonzero(assigned[batch] == window)
            arrived = entered.select(ending_here)
            rows = batch_rows[ending_here]
            times = self.to_window(target[rows], window, *arrived)
            moved[rows] = self.get_reader(window).move(arrived, times)[..., :2]
        return moved

    @torch.no_grad()
    def start(self, window: int, xy: Tensor, times: Tensor) -> FieldPoints:
        """Locate queries (N, 2) at times (N,) of a window on the surfaces that they show."""
        reader = self.get_reader(window)
        local_times = self.to_window(times, window)
        batch_size = self._count_batch_points(num_times=1)

        parts = []
        for points, time in zip(xy.split(batch_size), local_times.split(batch_size), strict=True):
            depth, query_error = reader.inspect(points, time)
            seeds = Seeds(points, time, depth)
            patch = reader.observe_patch(points, time)
            error = reader.measure_error(seeds, query_error)
            parts.append(FieldPoints(*seeds, patch=patch, error=error, seam=points))
        return FieldPoints.concatenate(parts)

    @torch.no_grad()
    def hand_over(self, points: FieldPoints, window: int, successor: int) -> FieldPoints:
        """Continue the points of `window` in `successor`, which must share frames with it."""
        span = self.windows.spans[window]
        exit_frame = span[-1] if successor > window else span[0]
        exit_time = self.to_window(torch.tensor(exit_frame), window)

        def hand_over_batch(batch: FieldPoints) -> FieldPoints:
            seam = self.get_reader(window).move(batch.seeds, exit_time)[..., :2]
            seeds = self._hand_over_seeds(batch.seeds, window, successor)

            reader = self.get_reader(successor)
            _, entry_error = reader.inspect(seeds.xy, seeds.time)
            # A track is no better than in the windows that led to it.
            error = reader.measure_error(seeds, entry_error).maximum(batch.error)
            return FieldPoints(*seeds, patch=batch.patch, error=error, seam=seam)

        return points.map_batches(hand_over_batch, self._count_batch_points(NUM_HANDOVER_FRAMES))

    @torch.no_grad()
    def track(self, points: FieldPoints, window: int, home: int, times: np.ndarray) -> WindowTracks:
        """Track points within one window.

        Args:
            points: Result of `start` or `hand_over` for the window.
            window: Index of the window.
            home: Window in which the points were queried.
            times: (M,) times that `Windows.assign_times` assigns to the window.
        """
        reader = self.get_reader(window)
        local_times = self.to_window(torch.from_numpy(times), window)
        tracks = points.map_batches(
            lambda batch: reader.track(batch.seeds, batch.patch, local_times),
            self._count_batch_points(len(times)),
        )

        if seam := self.windows.find_seam(window, home):
            # Two windows disagree slightly, so bridge the frame in which this one takes over.
            exit_frame, next_frame = seam
            elapsed = np.abs(times - exit_frame)
            for column in np.flatnonzero(elapsed < 1).tolist():
                next_time = self.to_window(torch.tensor(next_frame), window)
                next_xy = reader.move(points.seeds, next_time)[..., :2]
                tracks.xy[:, column] = points.seam.lerp(next_xy, float(elapsed[column]))
        return tracks

    def _count_batch_points(self, num_times: int) -> int:
        """Return how many points are tracked at once to the given number of times."""
        positions_per_point = max(num_times, MIN_POSITIONS_PER_POINT)
        return max(1, BATCH_POSITIONS[self.device.type] // positions_per_point)

    def _hand_over_seeds(self, seeds: Seeds, window: int, successor: int) -> Seeds:
        """Continue points in the next window, from the shared frame in which they are seen best.

        A point that is occluded in all of them continues with the surface that moves most like it.
        """
        old_reader = self.get_reader(window)
        new_reader = self.get_reader(successor)
        shared = self.windows.find_shared(window, successor - window)
        frames = torch.from_numpy(np.linspace(shared[0], shared[-1], NUM_HANDOVER_FRAMES).round())
        old_times = self.to_window(frames, window)
        new_times = self.to_window(frames, successor)

        patch = old_reader.observe_patch(seeds.xy, seeds.time)
        old_tracks = old_reader.track(seeds, patch, old_times)
        score, best_frame = (old_tracks.visibility / (1 + old_tracks.residual)).max(1)

        # The tracks have no gradient, so the position in the best frame is computed again.
        exit_time = self.to_window(frames, window, *seeds)[best_frame]
        xy = old_reader.move(seeds, exit_time)[..., :2]
        time = new_times[best_frame]

        # Depths are not comparable between windows, so every surface along the ray is a candidate.
        with torch.no_grad():
            visible_depth = new_reader.locate(xy, time)
            depths = torch.cat([visible_depth[None], new_reader.field.cast(xy, time).depth])
            candidates = Seeds(xy.expand(len(depths), -1, -1), time, depths)
            paths = new_reader.move(candidates.add_time_axis(), new_times)[..., :2]
            drift = (paths - old_tracks.xy).norm(dim=-1).mean(-1)
            # The better a point is seen, the more it prefers the visible surface.
            drift[0] -= score * SAME_POINT_PX * tolerance_scale(new_reader.field.size)
        depth = depths.gather(0, drift.argmin(0, keepdim=True))[0]
        return Seeds(xy, time.to(exit_time.dtype), depth)

    def get_reader(self, window: int) -> FieldReader:
        """Return the reader of a window, loading it in place of the least recently used one."""
        name = str(self.windows.spans[window].start)
        with _CACHE_LOCK:
            if name in self._readers:
                reader = self._readers.pop(name)
            else:
                unfrozen = any(parameter.requires_grad for parameter in self.parameters())
                if len(self._readers) >= self.windows.count_cached():
                    del self._readers[next(iter(self._readers))]
                reader = self._load(window).to(self.device)
                if unfrozen:
                    reader.requires_grad_()
            self._readers[name] = reader  # the most recently used reader comes last
        assert isinstance(reader, FieldReader)
        return reader

    def group_by_window(self, times: Tensor) -> Iterator[tuple[int, np.ndarray]]:
        """Yield windows with the indices of the times (N,) that belong to them."""
        values = times.detach().numpy()
        home = self.windows.find(values)
        for window in np.unique(home).tolist():
            rows = np.flatnonzero((home == window) & self.windows.covers(window, values))
            if len(rows):
                yield window, rows

    def to_window(self, times: Tensor, window: int, *inputs: Tensor) -> Tensor:
        """Count times from the start of a window, and move them from the host to the device.

        Whole times become integers, which select the faster CPU kernels. These have no second
        derivatives, so they are not used if the times or the other `inputs` require a gradient.
        """
        times = times - self.windows.spans[window].start
        requires_grad = any(tensor.requires_grad for tensor in (times, *inputs))
        differentiated = torch.is_grad_enabled() and requires_grad
        whole = not differentiated and bool((times == times.round()).all())
        return times.to(torch.long if whole else torch.float32).to(self.device)
