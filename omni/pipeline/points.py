"""`track_points`, which tracks a video in one call and keeps no run folder."""

import gc
from inspect import signature
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any

from omni.errors import OmniError
from omni.geometry.tracks import QueryOrder
from omni.io.tracks.api import Tracks
from omni.io.tracks.queries import Queries
from omni.pipeline.optimize import optimize, track
from omni.pipeline.run import Run
from omni.pipeline.stages.request import Video
from omni.runtime.arguments import validate_arguments
from omni.storage.layout import RunPaths

__all__ = ["track_points"]


@validate_arguments
def track_points(
    video: Video,
    queries: Queries = None,
    order: QueryOrder = "tyx",
    fit: bool = True,
    **options: Any,
) -> Tracks:
    """Track points through a video.

    The work is done in a temporary folder and discarded. To track more points later, or to resume
    after an interruption, use `optimize`.

    Args:
        video: Array or tensor of shape (T, H, W, 3), (T, 3, H, W) or (T, H, W), with values from 0
            to 255 or from 0 to 1. Color frames may have a batch axis of length 1. Also a video
            file, folder of frames or pattern.
        queries: (N, 3) or (1, N, 3) points, or a CSV or .npz file of points. Defaults to a grid.
        order: "tyx" for queries (t, y, x) with the top-left pixel center at (0.5, 0.5), or "txy"
            for CoTracker's (t, x, y) with that center at (0, 0). The result has omni's convention
            in both cases, and `Tracks.to_torch` converts it to CoTracker's.
        fit: Whether to fit the motion field, as `optimize` does. False is faster, like `track`.
        **options: Other arguments of `optimize` or, without a fit, of `track`, such as `config`,
            `overrides`, `masks`, `objects`, `matches` and `tracker`.

    Returns:
        One track per query, in their order, over all frames.

    Raises:
        OmniError: An input or setting is invalid, or a resource is unavailable.

    Examples:
        >>> tracks = omni.track_points(video, queries, order="txy")  # doctest: +SKIP
        >>> pred_tracks, pred_visibility = tracks.to_torch()  # doctest: +SKIP
    """
    stage = optimize if fit else track
    allowed = signature(stage).parameters.keys() - {"run", "previews", "refit"}
    if unknown := options.keys() - allowed:
        raise OmniError(f"track_points with fit={fit} does not take {', '.join(sorted(unknown))}")
    if isinstance(video, Run):
        raise OmniError("a Run is already processed: call its method `tracks`")
    # Windows cannot delete the files that a traceback still has mapped.
    with TemporaryDirectory(prefix="omni-", ignore_cleanup_errors=True) as folder:
        paths = RunPaths(Path(folder))
        stage(video, folder, queries=queries, order=order, previews=False, **options)
        gc.collect()  # unmaps the run's files
        return Tracks.load(paths.tracks if fit else paths.chains)
