"""Render track overlays and videos of the field for a run."""

import logging
import math
from collections.abc import Iterable, Iterator
from contextlib import suppress
from functools import partial
from operator import call
from pathlib import Path

import numpy as np

from omni.errors import OmniError
from omni.io.tracks.api import Tracks
from omni.io.video.previews import write_preview
from omni.io.video.source import VideoSource
from omni.io.video.writing import write_video
from omni.pipeline.inputs import open_source_video
from omni.pipeline.loading import as_run, protect_inputs
from omni.pipeline.outputs.covering import cover_video, cover_with_long_tracks
from omni.pipeline.outputs.exports import export_own_tracks
from omni.pipeline.outputs.keys import hash_output
from omni.pipeline.outputs.logs import update_logs
from omni.pipeline.run import Run
from omni.runtime.arguments import validate_arguments
from omni.runtime.progress import progress_bar, with_progress
from omni.runtime.tasks import raise_if_canceled
from omni.runtime.threads import count_threads, run_tasks
from omni.storage.lock import lock_run
from omni.storage.report import read_output_key, record_output, record_stage
from omni.storage.stage import PREVIEWS
from omni.tracking.grid import choose_grid_stride
from omni.viz.field_videos import render_videos
from omni.viz.tracks import draw_tracks

__all__ = ["read_display_frames", "select_drawn_tracks", "update_previews", "visualize"]

NUM_OVERLAY_TRACKS = 800
"""Approximate limit on the tracks drawn per frame."""

NUM_LABELED_TRACKS = 80
"""Approximate limit on the tracks drawn per frame if each is labeled with its index."""

MAX_DRAWN_TRACKS = 5000
"""Limit on the given tracks that are drawn. Dense tracks would hide the video."""

log = logging.getLogger(__name__)


@validate_arguments
def visualize(
    run: Run | Path | str,
    video: VideoSource | Path | str | None = None,
    tracks: Tracks | None = None,
    precomputed: Tracks | None = None,
    device: str | None = None,
) -> Run:
    """Write `overlay.mp4`, TensorBoard logs and, for a fitted run, color and depth videos.

    It also writes `plate.mp4`, the viewer's copy of the video, if that is missing.

    Args:
        run: Open run or run folder.
        video: Source video, if it is already open or has moved. If it cannot be found, the run's
            stored frames are used.
        tracks: Tracks to draw. Defaults to a grid of points, with more added where new areas come
            into view.
        precomputed: Uncorrected tracks of this run, which are reused if they are those of the
            default grid.
        device: Compute device (auto, cpu, cuda, cuda:N or mps). Defaults to the run's setting.

    Returns:
        The run.

    Raises:
        OmniError: The run cannot be loaded, is locked, or is not writable.
    """
    opened = as_run(run, device)
    with lock_run(opened.folder):
        folder = opened.folder
        if isinstance(video, Path | str):
            video = open_source_video(folder, video)
        elif video is None and not opened.paths.plate.is_file():
            with suppress(OmniError):
                video = opened.video
        if tracks is not None:
            tracks = _rescale_to_video(_thin(tracks), opened)
        if opened.fitted and not opened.paths.tracks.is_file():
            export_own_tracks(opened)
        with record_stage(folder, "visualize"):
            if tracks is None:
                tracks = _compute_overlay_tracks(opened, NUM_OVERLAY_TRACKS, precomputed, True)
            _write_previews(opened, video, tracks)
    return opened


def update_previews(
    run: Run, video: VideoSource | None, file: Path, draw_all: bool = False
) -> None:
    """Call `visualize` with the tracks of a file in the run, unless all results are up to date.

    With `draw_all`, these tracks are drawn. Otherwise they only save time, if they are the grid.
    """
    paths, edits = run.paths, list(map(vars, run.edits.track_edits))
    key = hash_output(run, PREVIEWS, edits, draw_all and read_output_key(file))
    videos = [paths.overlay, *[paths.plate] * (video is not None)]
    videos += [paths.color_video, paths.depth_video] if run.fitted else []
    if all(read_output_key(path) == key for path in videos) and update_logs(run):
        log.info("the previews are up to date")
        return
    tracks = Tracks.load(file)
    visualize(run, video, tracks if draw_all else None, tracks)
    for path in filter(Path.is_file, videos):
        record_output(path, key)


def _write_previews(run: Run, video: VideoSource | None, tracks: Tracks) -> None:
    """Write the independent files of `visualize` in parallel."""
    store, output, fitted = run.store, run.config.output, run.fitted
    fps, frames = store.timeline.playback_fps, read_display_frames(run, video)

    def write_plate() -> None:
        """Write a copy of the video that browsers can play, for the viewer."""
        if video is not None:
            with progress_bar("plate.mp4", len(video), unit="frames") as bar:
                copied = with_progress(_until_canceled(video), bar.update)
                write_video(run.paths.plate, copied, fps, fast=True)

    def write_overlay() -> None:
        overlay = draw_tracks(_until_canceled(frames), tracks)
        write_preview(run.paths.overlay, overlay, fps, store.timeline.numbers)

    def write_field_videos() -> None:
        if fitted:
            render_videos(fitted.field, store, output.render_side, output.render_frames)

    tasks = [write_plate, write_overlay, write_field_videos, partial(update_logs, run, tracks)]
    list(run_tasks(call, tasks, min(len(tasks), count_threads())))


def _until_canceled(frames: Iterable[np.ndarray]) -> Iterator[np.ndarray]:
    for frame in frames:
        raise_if_canceled()
        yield frame


def select_drawn_tracks(run: Run, file: Path | None, numbered: bool) -> Tracks:
    """Return as many tracks as can be drawn on the run's video, from a file or else from a grid.

    Raises:
        OmniError: The file is unreadable or does not match the video.
    """
    if file is None:
        tracks = _compute_overlay_tracks(
            run, NUM_LABELED_TRACKS if numbered else NUM_OVERLAY_TRACKS
        )
    else:
        tracks = Tracks.load(file, size=run.store.video_size)
    if not numbered:  # the numbers are the indices in the file
        tracks = _thin(tracks)
    return _rescale_to_video(tracks, run)


def _thin(tracks: Tracks) -> Tracks:
    """Keep at most `MAX_DRAWN_TRACKS`, at random because a fixed step would align on a grid."""
    count = len(tracks.tracks)
    if count <= MAX_DRAWN_TRACKS:
        return tracks
    log.info("drawing %d of the %d tracks", MAX_DRAWN_TRACKS, count)
    return tracks.subset(np.sort(np.random.default_rng(0).choice(count, MAX_DRAWN_TRACKS, False)))


def _rescale_to_video(tracks: Tracks, run: Run) -> Tracks:
    """Rescale tracks to the run's frame size; raise `OmniError` if their frames differ."""
    count = tracks.tracks.shape[1]
    if count != run.store.num_frames:
        raise OmniError(
            f"the tracks cover {count} frames, but the video has {run.store.num_frames}: "
            "use tracks of the same frames"
        )
    if tracks.timeline.contradicts(run.store.timeline):
        raise OmniError(
            f"the tracks cover the frames {tracks.timeline.describe()}, but the run has "
            f"{run.store.timeline.describe()}: use tracks of the same frames, or renumber them "
            "with `omni convert --first-frame`"
        )
    return tracks.resized(run.store.video_size)


def _compute_overlay_tracks(
    run: Run, count: int, precomputed: Tracks | None = None, reuse: bool = False
) -> Tracks:
    """Track up to about `count` points per frame, starting from a subset of the default grid.

    With `reuse`, new areas are covered by the fit's long tracks, if they are like the run's own.
    """
    config = run.config
    spacing = choose_grid_stride(config.output, run.store.region.extent, run.store.num_frames)
    step = math.ceil(math.sqrt(math.prod(run.store.video_size) / count) / spacing)
    grid = run.store.region.grid_queries(0, spacing)
    kept = np.ones(len(grid), bool)
    for coordinate in grid[:, 1:].T:
        ticks = np.unique(coordinate)
        kept &= np.isin(coordinate, ticks[(min(step, len(ticks)) - 1) // 2 :: step])
    if (
        precomputed is not None
        and np.array_equal(precomputed.query_points, grid)
        and not run.edits.track_edits
    ):
        initial = precomputed.subset(np.flatnonzero(kept))
    else:
        with progress_bar("overlay tracks", int(kept.sum()), unit="tracks") as bar:
            initial = run.predictor.tracks(grid[kept], None, bar.update)
    is_alike = config.output.source == "fused" and config.sampling.tracker == "full"
    reuse = reuse and is_alike and run.fitted is not None and not run.edits.track_edits
    if reuse and not run.long_tracks.list_missing():
        return cover_with_long_tracks(run, step * spacing, initial)
    return cover_video(run, step * spacing, initial)


def read_display_frames(run: Run, video: VideoSource | None = None) -> Iterable[np.ndarray]:
    """Iterate over the source frames, or over upscaled stored frames if the video is missing."""
    try:
        return iter(run.video if video is None else video)
    except OmniError:
        return map(run.store.to_video_size, run.store.frames)
