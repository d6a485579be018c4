"""`track_points`, which tracks a video in one call and keeps no run folder."""

import gc
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, nullcontext
from dataclasses import dataclass, fields, replace
from pathlib import Path
from shutil import rmtree
from tempfile import TemporaryDirectory
from typing import Any

import numpy as np
import torch

from omni.config import Config
from omni.errors import OmniError
from omni.geometry.queries import QueryOrder, check_frames
from omni.geometry.region import Region
from omni.io.tracks.api import TrackBatch, Tracks
from omni.io.tracks.queries import Queries, apply_order
from omni.pipeline.inputs import Inputs
from omni.pipeline.optimize import Video, execute
from omni.pipeline.outputs.track_files import locate_tracks
from omni.pipeline.request import OPTIONS
from omni.pipeline.run import Run
from omni.pipeline.saved_request import convert_options
from omni.pipeline.validation import open_inputs
from omni.pipeline.videos import locate_video
from omni.preprocess.pretrained.weights import retry_downloads
from omni.runtime.arguments import validate_arguments
from omni.runtime.device import choose_device
from omni.runtime.isolation import as_caller
from omni.runtime.log_labels import label_messages
from omni.runtime.progress import StageProgress, report_stages, show_stage
from omni.storage.layout import RunPaths

__all__ = ["track_points"]

_GRID_MARGINS = 1 / 64, 1 / 48
"""Fractions of the width and the height that `grid_size` leaves free on each side, as CoTracker."""

_DENSE_SHARE = 0.2
"""Part of a video's progress that the tracks of `grid` stand for."""


@validate_arguments
def track_points(
    video: Video | Sequence[Path | str],
    queries: Queries | Sequence[np.ndarray] = None,
    *,
    order: QueryOrder = "tyx",
    grid_size: int | None = None,
    grid: int | None = None,
    grid_query_frame: int = 0,
    fit: bool = True,
    device: torch.device | str | None = None,
    progress: StageProgress | None = None,
    **options: Any,
) -> Tracks | TrackBatch:
    """Track points through a video, or through each video of a batch.

    All videos and queries are checked before any is tracked, and each warning and error about a
    batch names its video. The work is done in a temporary folder and discarded. To track more
    points later, or to resume after an interruption, use `optimize`.

    Args:
        video: Array or tensor of shape (T, H, W, 3), (T, 3, H, W) or (T, H, W), with values from 0
            to 255 or from 0 to 1; any other range is read like a high bit depth. Also a video
            file, folder of frames or pattern. A batch is (B, T, H, W, 3), (B, T, 3, H, W), or a
            list of paths, or a list of arrays of which any has an axis for the color.
        queries: (N, 3) or (1, N, 3) points, or a CSV or .npz file of points. A batch shares them,
            or has (B, N, 3) points or a list of B arrays (N, 3). Defaults to a grid of 16 px.
        order: "tyx" for queries (t, y, x) with the top-left pixel center at (0.5, 0.5), or "txy"
            for CoTracker's (t, x, y) with that center at (0, 0). The result has omni's convention
            in both cases, and `Tracks.to_torch` converts it to CoTracker's.
        grid_size: In place of queries, track this many rows and columns of points, row by row.
        grid: In place of queries, track the pixels at this spacing as `Run.dense` does: 1 for all.
        grid_query_frame: Index of the frame in which `grid_size` or `grid` places the points.
        fit: Whether to fit the motion field, as `optimize` does. False is faster, like `track`.
        device: auto, cpu, cuda, cuda:N or mps. Without a `config`, it also selects the preset.
        progress: Function that replaces the progress bars. It receives the finished fraction of
            the whole call, which rises from 0 to 1, and the name of the current stage. It is also
            called from another thread, twice a second. If it raises an error, the call ends.
        **options: Attributes of `omni.Request` that `track` takes, such as `config`,
            `overrides`, `masks`, `objects`, `matches` and `tracker`. A batch takes no masks,
            objects or matches. A `cluster` needs a shared folder, and thus `optimize`.

    Returns:
        One track per query, in their order, over all frames. For a list of videos, or a batch axis
        longer than 1, a `TrackBatch` with the tracks of each video.

    Raises:
        OmniError: An input or setting is invalid, or a resource is unavailable.

    Examples:
        >>> tracks = omni.track_points(video, queries, order="txy")  # doctest: +SKIP
        >>> pred_tracks, pred_visibility = tracks.to_torch()  # doctest: +SKIP
        >>> batch = omni.track_points(["a.mp4", "b.mp4"], grid_size=30)  # doctest: +SKIP
    """
    if not (progress is None or callable(progress)):
        raise OmniError("progress must be a function of the finished fraction and the stage's name")
    if device is not None:  # its error is not that of a video
        choose_device(str(device), 'device="cpu"')
    batch = _split_videos(video)
    options = _check_options(options, is_batch=batch is not None)
    placement = _Placement(grid_size, grid, grid_query_frame)
    placement.check(has_queries=queries is not None or "points" in options)
    videos = batch or [video]
    parts = _split_queries(queries, order, len(videos))
    meter = _Meter(progress, len(videos))
    retry_downloads()

    # Windows cannot delete the files that a traceback still has mapped.
    with TemporaryDirectory(prefix="omni-", ignore_cleanup_errors=True) as temporary:
        opened = []
        for index, (item, points) in enumerate(zip(videos, parts, strict=True)):
            with _name_video(item, index) if batch else nullcontext():
                folder = Path(temporary, str(index))
                given = options | convert_options({"queries": points})
                opened.append(placement.apply(_open_video(item, folder, given, fit, device)))
                if batch:  # the copies of its arrays might not fit on the disk together
                    rmtree(folder, ignore_errors=True)
        results = TrackBatch()
        for index, (item, inputs) in enumerate(zip(videos, opened, strict=True)):
            with (
                _name_video(item, index) if batch else nullcontext(),
                locate_video(item, inputs.folder) if batch else nullcontext(),
            ):
                results.append(_track_video(inputs, placement, meter, index))
            gc.collect()  # unmaps the run's files
            rmtree(inputs.folder, ignore_errors=True)
    meter.report(len(videos), "done")
    return results if batch else results[0]


@dataclass(frozen=True)
class _Placement:
    """The options of `track_points` that place a grid."""

    size: int | None
    spacing: int | None
    frame: int

    def check(self, has_queries: bool) -> None:
        values = {"grid_size": self.size, "grid": self.spacing, "queries": has_queries or None}
        given = {name: value for name, value in values.items() if value is not None}
        if len(given) > 1:
            raise OmniError(f"{' and '.join(given)} cannot be combined: give one of them")
        for name, value in given.items():
            if value < 1:
                raise OmniError(f"invalid {name} {value}: give a positive number")
        if self.frame and self.size is None and self.spacing is None:
            raise OmniError("grid_query_frame has no effect without grid_size or grid: give one")

    def apply(self, inputs: Inputs) -> Inputs:
        """Give a video the points of `size`, or none if it is to be tracked densely."""
        assert inputs.video is not None
        check_frames([self.frame], len(inputs.video))
        if self.spacing:
            return replace(inputs, points=np.empty((0, 3), np.float32))
        if self.size:
            return replace(inputs, points=self._place_points(self.size, inputs.video.region(0)))
        return inputs

    def _place_points(self, size: int, region: Region) -> np.ndarray:
        steps = np.linspace(0, 1, size) if size > 1 else np.array([0.5])
        x, y = (margin + (1 - 2 * margin) * steps for margin in _GRID_MARGINS)
        xy = np.stack(np.meshgrid(x, y), -1).reshape(-1, 2) * region.extent[::-1]
        return region.make_queries(self.frame, xy)


@dataclass
class _Meter:
    """Passes the progress through a number of videos to the caller, and never lets it fall."""

    callback: StageProgress | None
    count: int
    done: float = 0

    def report(self, done: float, stage: str) -> None:
        self.done = max(self.done, done)
        if self.callback:
            with as_caller(is_alone=False):
                self.callback(self.done / self.count, stage)

    def follow(self, start: float, share: float) -> StageProgress | None:
        """Return a callback for work that takes a share of one video."""
        if self.callback is None:
            return None
        return lambda fraction, stage: self.report(start + share * fraction, stage)


def _check_options(options: dict[str, Any], is_batch: bool) -> dict[str, Any]:
    """Return the options of a request, converted to its types."""
    if options.pop("cluster", None) is not None:
        raise OmniError(
            "track_points works in a temporary folder that the nodes of a cluster cannot read: "
            "call omni.optimize(video, run, cluster=...) with a run folder that they share"
        )
    if unknown := options.keys() - (set(OPTIONS["track"]) - {"previews"}):
        advice = "give grid=1" if "dense" in unknown else "see help(omni.track_points)"
        if settings := sorted(unknown & {field.name for field in fields(Config)}):
            advice = f'give a setting as overrides=["{settings[0]}={options[settings[0]]}"]'
        raise OmniError(f"track_points does not take {', '.join(sorted(unknown))}: {advice}")
    options = convert_options(options | {"previews": False})
    if is_batch and (given := [n for n in ("masks", "objects", "matches") if n in options]):
        raise OmniError(f"{given[0]} belong to one video: call track_points for each of the batch")
    return options


@contextmanager
def _name_video(video: Any, index: int) -> Iterator[None]:
    """Name a video of a batch in the messages and the error of a block."""
    label = f"video {index} of the batch" + (f" ({video})" if isinstance(video, Path | str) else "")
    try:
        with label_messages(label):
            yield
    except OmniError as error:
        raise OmniError(f"{label}: {error}") from error


def _split_videos(video: Any) -> list[Any] | None:
    """Return the videos of a batch, or None for a single video, which may be a list of frames."""
    if isinstance(video, np.ndarray | torch.Tensor):
        return list(video) if video.ndim == 5 and len(video) > 1 else None
    if isinstance(video, list) and video:
        return video if any(isinstance(v, Path | str) or v.ndim >= 4 for v in video) else None
    return None


def _split_queries(queries: Any, order: QueryOrder, count: int) -> list[Queries]:
    """Return the queries of each of `count` videos, with arrays in the order (t, y, x)."""
    if isinstance(queries, list) and all(part.ndim < 2 for part in queries):  # rows of one array
        if len({part.shape for part in queries}) > 1:
            raise OmniError("queries must be a rectangular array of numbers: give (N, 3) points")
        queries = np.array(queries)
    is_batch = isinstance(queries, list) or np.ndim(queries) == 3
    parts = [apply_order(part, order) for part in (queries if is_batch else [queries])]
    if len(parts) not in (1, count):
        raise OmniError(
            f"there are {len(parts)} sets of queries for {count} video(s): give queries of shape "
            f"(N, 3) or ({count}, N, 3)"
        )
    return parts * (count // len(parts))


def _open_video(
    video: Any, folder: Path, options: dict[str, Any], fit: bool, device: torch.device | str | None
) -> Inputs:
    if isinstance(video, Run) or (isinstance(video, Path | str) and RunPaths(Path(video)).is_run):
        raise OmniError("a Run is already processed: call its method `tracks`")
    with locate_video(video, folder) as (path, _):
        name = None if device is None else str(device)
        inputs = open_inputs("optimize" if fit else "track", path, folder, options, device=name)
    return replace(inputs, is_temporary=True)


def _track_video(inputs: Inputs, placement: _Placement, meter: _Meter, index: int) -> Tracks:
    share = _DENSE_SHARE if placement.spacing else 0
    with report_stages(meter.follow(index, 1 - share)):
        run = execute(inputs)
    if placement.spacing is None:
        return Tracks.load(locate_tracks(run))
    with report_stages(meter.follow(index + 1 - share, share)), show_stage("dense", ["dense"]):
        return replace(run.dense(placement.frame, stride=placement.spacing), output_guard=None)
