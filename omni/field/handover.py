"""Follow points through the fields of consecutive windows, which are loaded on demand.

A point is handed over from one window to the next in the frames that they share.

Shapes: N points, M times. Positions are in processing pixels. Times are frames of the whole video
and are kept on the host, until `to_window` converts them.
"""

import threading
from collections.abc import Callable, Iterator, Sequence

import numpy as np
import torch
from torch import Tensor, nn

from omni.field.reader import SAME_POINT_PX, FieldReader, Seeds
from omni.field.windows import Windows
from omni.geometry.coords import tolerance_scale

__all__ = ["WindowChain"]

CACHED_WINDOWS = 3
"""Number of windows that are kept in memory."""

NUM_HANDOVER_FRAMES = 5
"""Number of frames shared by two windows in which a point may be handed over."""

_CACHE_LOCK = threading.Lock()


class WindowChain(nn.Module):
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
        self.windows, self._load, self._readers = Windows(spans), load, nn.ModuleDict()
        self.register_buffer("_anchor", torch.zeros(0, device=device), persistent=False)
        self.get_reader(len(spans) - 1)

    @property
    def device(self) -> torch.device:
        """Device on which the fields are evaluated."""
        return self._anchor.device

    def map_points(self, seeds: Seeds, target: Tensor) -> Tensor:
        """Map N points to the times `target` (N,), giving (N, 2) positions; NaN if unreachable."""
        moved, goals = torch.full_like(seeds.xy, torch.nan), np.asarray(target.detach(), float)
        for window, rows in self.group_by_window(seeds.time):
            start = self.to_window(seeds.time[rows], window, seeds.xy, seeds.depth)
            home = Seeds(seeds.xy[rows], start, seeds.depth[rows])
            for index, entry, reached in self._walk(window, home, goals[rows]):
                entry = Seeds(*(values[np.flatnonzero(reached)] for values in entry))
                times = self.to_window(target[rows[reached]], index, *entry)
                moved[rows[reached]] = self.get_reader(index).move(entry, times)[..., :2]
        return moved

    def track_from(
        self, window: int, xy: np.ndarray, query_times: np.ndarray, times: np.ndarray
    ) -> Iterator[tuple[np.ndarray, Tensor]]:
        """Track points (N, 2) from their times (N,) in one window to `times` (M,).

        Yields:
            The indices (m,) of the times in each window, and the values (N, m, 6) at them: x, y,
            depth, visibility, occluder and error; see `FieldTracks`.
        """
        reader, points = (
            self.get_reader(window),
            torch.from_numpy(xy.astype(np.float32)).to(self.device),
        )
        start = self.to_window(torch.from_numpy(query_times), window)
        seeds = Seeds(points, start, reader.locate(points, start))
        patch, errors = reader.observe_patch(points, start), dict[int, Tensor]()
        for index, entry, reached in self._walk(window, seeds, times):
            reader = self.get_reader(index)
            errors[index] = reader.measure_error(entry)
            if index != window:  # a track is no better than in the windows that led to it
                errors[index] = errors[index].maximum(errors[index + (index < window or -1)])
            if reached.any():
                local = self.to_window(torch.from_numpy(times[reached]), index)
                tracks = reader.track(entry, patch, local)
                error = errors[index][:, None].expand_as(tracks.depth)
                parts = tracks.xy, tracks.depth, tracks.visibility, tracks.occluder, error
                yield np.flatnonzero(reached), torch.dstack(parts)

    def _walk(
        self, home: int, seeds: Seeds, times: np.ndarray
    ) -> Iterator[tuple[int, Seeds, np.ndarray]]:
        """Follow points from their window through all those that lie on the way to `times`.

        Yields:
            Each window, the points in it, and a mask of the times that it is the first to cover.
        """
        remaining = ~self.windows.covers(home, times)
        yield home, seeds, ~remaining
        for direction in (-1, 1):
            window, entry = home, seeds
            while shared := self.windows.find_shared(window, direction):
                if not (remaining & ((times - shared[0]) * direction > 0)).any():
                    break
                entry = self._hand_over(entry, window, direction, shared)
                window += direction
                reached = remaining & self.windows.covers(window, times)
                remaining = remaining & ~reached
                yield window, entry, reached

    def _hand_over(self, seeds: Seeds, window: int, direction: int, shared: range) -> Seeds:
        """Continue points in the next window, from the shared frame in which they are seen best.

        A point that is occluded in all of them continues with the surface that moves most like it.
        """
        before, after = self.get_reader(window), self.get_reader(window + direction)
        frames = torch.from_numpy(np.linspace(shared[0], shared[-1], NUM_HANDOVER_FRAMES).round())
        old, new = (self.to_window(frames, k) for k in (window, window + direction))
        seen = before.track(seeds, before.observe_patch(seeds.xy, seeds.time), old)
        score, best = (seen.visibility / (1 + seen.residual)).max(1)
        leaving = self.to_window(frames, window, *seeds)[best]
        xy, time = before.move(seeds, leaving)[..., :2], new[best]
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
                if len(self._readers) >= CACHED_WINDOWS:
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
