"""`track_points`, which tracks a video in one call and keeps no run folder."""

import gc
from collections.abc import Sequence
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any

import numpy as np
import torch

from omni.errors import OmniError
from omni.geometry.queries import QueryOrder
from omni.io.tracks.api import TrackBatch, Tracks
from omni.io.tracks.queries import Queries, apply_order
from omni.pipeline.optimize import Video, optimize, track
from omni.pipeline.request import OPTIONS
from omni.pipeline.run import Run
from omni.runtime.arguments import validate_arguments
from omni.storage.layout import RunPaths

__all__ = ["track_points"]


@validate_arguments
def track_points(
    video: Video | Sequence[Path | str],
    queries: Queries | Sequence[np.ndarray] = None,
    *,
    order: QueryOrder = "tyx",
    fit: bool = True,
    **options: Any,
) -> Tracks | TrackBatch:
    """Track points through a video, or through each video of a batch.

    The work is done in a temporary folder and discarded. To track more points later, or to resume
    after an interruption, use `optimize`.

    Args:
        video: Array or tensor of shape (T, H, W, 3), (T, 3, H, W) or (T, H, W), with values from 0
            to 255 or from 0 to 1. Also a video file, folder of frames or pattern. A batch is
            (B, T, H, W, 3), (B, T, 3, H, W), or a list of color videos or of paths.
        queries: (N, 3) or (1, N, 3) points, or a CSV or .npz file of points. Defaults to a grid.
            A batch shares them, or has (B, N, 3) points or a list of B arrays (N, 3).
        order: "tyx" for queries (t, y, x) with the top-left pixel center at (0.5, 0.5), or "txy"
            for CoTracker's (t, x, y) with that center at (0, 0). The result has omni's convention
            in both cases, and `Tracks.to_torch` converts it to CoTracker's.
        fit: Whether to fit the motion field, as `optimize` does. False is faster, like `track`.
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
    """
    if options.get("cluster") is not None:
        raise OmniError(
            "track_points works in a temporary folder that the nodes of a cluster cannot read: "
            "call omni.optimize(video, run, cluster=...) with a run folder that they share"
        )
    allowed = {*OPTIONS["track"], "cluster"} - {"previews"}
    if unknown := options.keys() - allowed:
        raise OmniError(f"track_points does not take {', '.join(sorted(unknown))}")
    if isinstance(video, Run):
        raise OmniError("a Run is already processed: call its method `tracks`")
    if (videos := _split_videos(video)) is None:
        (points,) = _split_queries(queries, order, 1)
        return _track_video(video, points, fit, options)
    if given := [name for name in ("masks", "objects", "matches") if options.get(name) is not None]:
        raise OmniError(f"{given[0]} belong to one video: call track_points for each of the batch")
    batch = TrackBatch()
    for item, points in zip(videos, _split_queries(queries, order, len(videos)), strict=True):
        try:
            batch.append(_track_video(item, points, fit, options))
        except OmniError as error:
            raise OmniError(f"video {len(batch)} of the batch: {error}") from error
    return batch


def _split_videos(video: Any) -> list[Any] | None:
    """Return the videos of a batch, or None for a single video, which may be a list of frames."""
    if isinstance(video, np.ndarray | torch.Tensor):
        return list(video) if video.ndim == 5 and len(video) > 1 else None
    if isinstance(video, list) and video:
        return video if all(isinstance(v, Path | str) or v.ndim >= 4 for v in video) else None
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


def _track_video(video: Any, queries: Queries, fit: bool, options: dict[str, Any]) -> Tracks:
    stage = optimize if fit else track
    # Windows cannot delete the files that a traceback still has mapped.
    with TemporaryDirectory(prefix="omni-", ignore_cleanup_errors=True) as folder:
        paths = RunPaths(Path(folder))
        stage(video, folder, queries=queries, previews=False, **options)
        gc.collect()  # unmaps the run's files
        return Tracks.load(paths.tracks if fit else paths.unfitted_tracks)
