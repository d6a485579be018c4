"""Follow points through the fields of consecutive windows, which are loaded on demand.

A point is handed over from one window to the next in the frames that they share.

Shapes: N points, M times. Positions are in processing pixels. Times are frames of the whole video
and are kept on the host, until `to_window` converts them.
"""

import threading
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass

import numpy as np
import torch
from torch import Tensor, nn

from omni.field.reader import SAME_POINT_PX, FieldReader, Seeds, WindowTracks
from omni.field.windows import Windows
from omni.geometry.coords import tolerance_scale
from omni.geometry.records import ArrayRecord

__all__ = ["BATCH_POSITIONS", "FieldPoints", "WindowFields"]

NUM_HANDOVER_FRAMES = 5
"""Number of frames shared by two windows in which a point may be handed over."""

BATCH_POSITIONS = {"cpu": 2**14, "cuda": 2**16, "mps": 2**16}
"""Number of positions that are evaluated at once, by device type. With wide MLP couplings, each
takes about 50 kB."""

_CACHE_LOCK = threading.Lock()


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
        self.register_buffer("_anchor", torch.zeros(0, device=device), persistent=False)
        self.get_reader(0)

    @property
    def device(self) -> torch.device:
        """Device on which the fields are evaluated."""
        return self._anchor.device

    def map_points(self, seeds: Seeds, target: Tensor) -> Tensor:
        """Map N points to the times `target` (N,), giving (N, 2) positions; NaN if unreachable."""
        moved = torch.full_like(seeds.xy, torch.nan)
        goals = np.asarray(target.detach(), float)
        groups = list(self.group_by_window(seeds.time))
        assigned = [self.windows.assign_times(home, goals[rows]) for home, rows in groups]

        def start(batch: int) -> Seeds:
            home, rows = groups[batch]
            time = self.to_window(seeds.time[rows], home, seeds.xy, seeds.depth)
            return Seeds(seeds.xy[rows], time, seeds.depth[rows])

        routes = [
            (home, set(to.tolist()) - {-1}) for (home, _), to in zip(groups, assigned, strict=True)
        ]
        for batch, window, entry in self.windows.sweep(routes, start, self._hand_over):
            reached = np.flatnonzero(assigned[batch] == window)
            entry = Seeds(*(values[reached] for values in entry))
            rows = groups[batch][1][reached]
            times = self.to_window(target[rows], window, *entry)
            moved[rows] = self.get_reader(window).move(entry, times)[..., :2]
        return moved

    @torch.no_grad()
    def start(self, window: int, xy: Tensor, times: Tensor) -> FieldPoints:
        """Locate queries (N, 2) at times (N,) of a window on the surfaces that they show."""
        reader = self.get_reader(window)
        parts = []
        batches = (
            values.split(self._count_rows(1)) for values in (xy, self.to_window(times, window))
        )
        for points, time in zip(*batches, strict=True):
            depth, at_query = reader.inspect(points, time)
            seeds = Seeds(points, time, depth)
            patch = reader.observe_patch(points, time)
            error = reader.measure_error(seeds, at_query)
            parts.append(FieldPoints(*seeds, patch, error, points))
        return FieldPoints.concatenate(parts)

    @torch.no_grad()
    def hand_over(self, points: FieldPoints, window: int, successor: int) -> FieldPoints:
        """Continue points in the adjacent window."""
        span = self.windows.spans[window]
        last = self.to_window(torch.tensor(span[-1 if successor > window else 0]), window)

        def move_on(batch: FieldPoints) -> FieldPoints:
            seam = self.get_reader(window).move(batch.seeds, last)[..., :2]
            seeds = self._hand_over(batch.seeds, window, successor)
            # A track is no better than in the windows that led to it.
            reader = self.get_reader(successor)
            error = reader.measure_error(seeds, reader.inspect(seeds.xy, seeds.time)[1])
            error = error.maximum(batch.error)
            return FieldPoints(*seeds, batch.patch, error, seam)

        return points.map_batches(move_on, self._count_rows(NUM_HANDOVER_FRAMES))

    @torch.no_grad()
    def track(self, points: FieldPoints, window: int, home: int, times: np.ndarray) -> WindowTracks:
        """Track points to the times (M,) that `Windows.assign_times` assigns to their window."""
        reader = self.get_reader(window)
        local = self.to_window(torch.from_numpy(times), window)
        tracks = points.map_batches(
            lambda batch: reader.track(batch.seeds, batch.patch, local),
            self._count_rows(len(times)),
        )
        if seam := self.windows.find_seam(window, home):
            # Two windows disagree slightly, so bridge the frame in which this one takes over.
            elapsed = np.abs(times - seam[0])
            for column in np.flatnonzero(elapsed < 1).tolist():
                after = reader.move(points.seeds, self.to_window(torch.tensor(seam[1]), window))
                tracks.xy[:, column] = points.seam.lerp(after[..., :2], float(elapsed[column]))
        return tracks

    def _count_rows(self, num_times: int) -> int:
        """Return the number of points in a batch. Each has several positions even at one time."""
        return BATCH_POSITIONS[self.device.type] // max(num_times, 8) or 1

    def _hand_over(self, seeds: Seeds, window: int, successor: int) -> Seeds:
        """Continue points in the next window, from the shared frame in which they are seen best.

        A point that is occluded in all of them continues with the surface that moves most like it.
        """
        before = self.get_reader(window)
        after = self.get_reader(successor)
        shared = self.windows.find_shared(window, successor - window)
        frames = torch.from_numpy(np.linspace(shared[0], shared[-1], NUM_HANDOVER_FRAMES).round())
        old, new = (self.to_window(frames, k) for k in (window, successor))
        seen = before.track(seeds, before.observe_patch(seeds.xy, seeds.time), old)
        score, best = (seen.visibility / (1 + seen.residual)).max(1)
        leaving = self.to_window(frames, window, *seeds)[best]
        xy = before.move(seeds, leaving)[..., :2]
        time = new[best]
        with torch.no_grad():
            visible = after.locate(xy, time)
            depths = torch.cat([visible[None], after.field.cast(xy, time).depth])
            rays = Seeds(
                xy.expand(len(depths), -1, -1)[:, :, None], time[:, None], depths[..., None]
            )
            drift = (after.move(rays, new)[..., :2] - seen.xy).norm(dim=-1).mean(-1)
            drift[0] -= score * SAME_POINT_PX * tolerance_scale(after.field.size)
        depth = depths.gather(0, drift.argmin(0, keepdim=True))[0]
        return Seeds(xy, time.to(leaving.dtype), depth)

    def get_reader(self, window: int) -> FieldReader:
        """Return the reader of a window, loading it in place of the least recently used one."""
        span = self.windows.spans[window]
        with _CACHE_LOCK:
            if str(span.start) in self._readers:
                reader = self._readers.pop(str(span.start))
            else:
                trained = any(parameter.requires_grad for parameter in self.parameters())
                if len(self._readers) >= self.windows.count_cached():
                    del self._readers[next(iter(self._readers))]
                reader = self._load(window).to(self.device)
                if trained:
                    reader.requires_grad_()
            self._readers[str(span.start)] = reader
        assert isinstance(reader, FieldReader)
        return reader

    def group_by_window(self, times: Tensor) -> Iterator[tuple[int, np.ndarray]]:
        """Yield windows with the indices of the times (N,) that belong to them."""
        values = times.detach().numpy()
        home = self.windows.find(values)
        for window in np.unique(home).tolist():
            if len(rows := np.flatnonzero((home == window) & self.windows.covers(window, values))):
                yield window, rows

    def to_window(self, times: Tensor, window: int, *inputs: Tensor) -> Tensor:
        """Count times from the start of a window, and move them from the host to the device.

        Whole times become integers, which select the faster CPU kernels. These have no second
        derivatives, so they are not used if the times or the other `inputs` require a gradient.
        """
        times = times - self.windows.spans[window].start
        tracked = torch.is_grad_enabled() and any(v.requires_grad for v in (times, *inputs))
        whole = not tracked and bool((times == times.round()).all())
        return times.to(torch.long if whole else torch.float32).to(self.device)
