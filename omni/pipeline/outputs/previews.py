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
from omni.io.video.cache import cache_frames
from omni.io.video.previews import write_preview
from omni.io.video.source import VideoSource
from omni.io.video.writing import write_video
from omni.pipeline.outputs.covering import cover_video, cover_with_long_tracks, join_neighbors
from omni.pipeline.outputs.keys import OutputKey, hash_output, hash_shown_edits, read_key
from omni.pipeline.outputs.logs import update_logs
from omni.pipeline.outputs.track_loading import load_corrected_tracks
from omni.pipeline.run import Run
from omni.runtime.progress import progress_bar, with_progress
from omni.runtime.tasks import raise_if_canceled
from omni.runtime.threads import count_threads, run_tasks
from omni.storage.lock import lock_run
from omni.storage.report import read_output_record, record_output, record_stage
from omni.storage.stage import DENSE, PREVIEWS
from omni.tracking.edits.held import read_held_edits
from omni.tracking.grid import choose_grid_stride
from omni.viz.dense import draw_dense_tracks
from omni.viz.field_video import render_field_video
from omni.viz.tracks import draw_tracks

__all__ = [
    "read_display_frames",
    "select_drawn_tracks",
    "update_dense_video",
    "update_previews",
    "write_plate",
    "write_previews",
]

NUM_OVERLAY_TRACKS = 800
"""Approximate limit on the tracks drawn per frame."""

NUM_LABELED_TRACKS = 80
"""Approximate limit on the tracks drawn per frame if each is labeled with its index."""

MAX_DRAWN_TRACKS = 5000
"""Limit on the given tracks that are drawn. Dense tracks would hide the video."""

log = logging.getLogger(__name__)


def write_previews(
    run: Run, video: VideoSource | None = None, file: Path | None = None, has_plate: bool = False
) -> None:
    """Write `overlay.mp4`, TensorBoard logs and, for a fitted run, `field.mp4`.

    Args:
        run: The run.
        video: Source video, which is also copied to `plate.mp4` for the viewer. By default, that
            happens only if the copy is missing. The stored frames stand in for a missing video.
        file: File of tracks in the run. Without a fit, its chosen points are drawn instead of a
            grid. Otherwise it only saves time, if it holds the default grid.
        has_plate: Whether `write_plate` has just been called.

    Raises:
        OmniError: The run is locked or not writable.
    """
    with lock_run(run.folder):
        if video is None and not run.paths.plate.is_file():
            with suppress(OmniError):
                video = run.video
        key = _hash_previews(run, file)
        tracks = Tracks.load(file) if file else None
        with record_stage(run.folder, "visualize"):
            if tracks is not None and key.queries:
                tracks = _thin(tracks)
            else:
                tracks = _compute_overlay_tracks(run, NUM_OVERLAY_TRACKS, tracks, True)
            with cache_frames(video) as cached:  # both videos are made in one pass
                _write_files(run, cached, tracks, has_plate)
        for path in filter(Path.is_file, _list_videos(run, video)):
            record_output(path, str(key))
        update_logs(run)


def update_previews(
    run: Run, video: VideoSource | None, file: Path, has_plate: bool = False
) -> None:
    """Call `write_previews`, unless its results are up to date, or show the run's valid fit."""
    key = _hash_previews(run, file)
    if read_key(run.paths.overlay).outranks(key):
        log.info(
            "%s shows the fit: draw these tracks with `omni visualize %s --tracks %s -o FILE`",
            run.paths.overlay,
            run.folder,
            file,
        )
    elif all(read_key(path) == key for path in _list_videos(run, video)):
        log.info("the previews are up to date")
    else:
        write_previews(run, video, file, has_plate)


def update_dense_video(run: Run, video: VideoSource | None = None) -> None:
    """Draw the run's `dense.npz`, if it has one, in `dense.mp4` and in TensorBoard.

    Raises:
        OmniError: The run is locked or not writable, or the tracks are damaged.
    """
    paths = run.paths
    store = run.store
    key = read_key(paths.dense)
    held = read_held_edits(paths.dense)
    edits = held.digest if held else ""
    video_record = read_output_record(paths.dense_video)
    is_drawn = (video_record.key, video_record.edits) == (str(key), edits)
    if key.stage != hash_output(run, DENSE).stage or is_drawn:
        return
    with lock_run(run.folder), record_stage(run.folder, "dense_video"):
        frames = _until_canceled(read_display_frames(run, video))
        drawn = draw_dense_tracks(frames, paths.dense, store.video_size, store.num_frames)
        write_preview(paths.dense_video, drawn, store.timeline.playback_fps, store.timeline.numbers)
        record_output(paths.dense_video, str(key), edits=edits)
        update_logs(run)


def write_plate(run: Run, video: VideoSource) -> None:
    """Write a copy of the video that browsers can play, for the viewer."""
    with progress_bar("plate.mp4", len(video), unit="frames") as bar:
        copied = with_progress(_until_canceled(video), bar.update)
        write_video(run.paths.plate, copied, run.store.timeline.playback_fps, fast=True)


def _hash_previews(run: Run, file: Path | None) -> OutputKey:
    """Return the key of the videos, which has queries if the points of `file` are drawn."""
    tracks = read_key(file) if file and not run.fitted else OutputKey()
    queries = "" if tracks.is_grid else tracks.queries
    return hash_output(run, PREVIEWS, queries, hash_shown_edits(run))


def _list_videos(run: Run, video: VideoSource | None) -> list[Path]:
    videos = [run.paths.overlay]
    if video is not None:
        videos.append(run.paths.plate)
    if run.fitted:
        videos.append(run.paths.field_video)
    return videos


def _write_files(run: Run, video: VideoSource | None, tracks: Tracks, has_plate: bool) -> None:
    """Write the independent files of `write_previews` in parallel."""
    store = run.store
    output = run.config.output
    fitted = run.fitted
    fps = store.timeline.playback_fps
    frames = read_display_frames(run, video)
    camera = run.scene.camera.maps_to(0, store.region.corner, store.region.extent)

    def write_overlay() -> None:
        overlay = draw_tracks(_until_canceled(frames), tracks, camera=camera)
        write_preview(run.paths.overlay, overlay, fps, store.timeline.numbers)

    def write_field_video() -> None:
        if fitted:
            render_field_video(fitted.field, store, output.render_side, output.render_frames)

    tasks = [write_overlay, write_field_video]
    if video is not None and not has_plate:
        tasks.append(partial(write_plate, run, video))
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
        tracks = load_corrected_tracks(file, run.store.video_size)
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
    if reuse and is_alike and not run.edits.track_edits:
        return cover_with_long_tracks(run, step * spacing, initial)
    return join_neighbors(cover_video(run, step * spacing, initial), initial)


def read_display_frames(run: Run, video: VideoSource | None = None) -> Iterable[np.ndarray]:
    """Iterate over the source frames, or over upscaled stored frames if the video is missing."""
    try:
        return iter(run.video if video is None else video)
    except OmniError:
        return map(run.store.to_video_size, run.store.frames)
