"""Render track overlays and videos of the field for a run."""

import logging
import math
from collections.abc import Iterable, Iterator
from itertools import islice, pairwise, starmap
from pathlib import Path

import numpy as np

from omni.errors import OmniError
from omni.io.tracks.api import Tracks
from omni.io.video.parts import write_in_parts
from omni.io.video.previews import write_preview
from omni.io.video.source import VideoSource
from omni.pipeline.outputs.covering import cover_video, cover_with_long_tracks, join_neighbors
from omni.pipeline.outputs.track_loading import load_corrected_tracks
from omni.pipeline.run import Run
from omni.runtime.progress import progress_bar
from omni.runtime.tasks import raise_if_canceled
from omni.storage.layout import RunPaths
from omni.storage.report import record_stage
from omni.storage.store import Store
from omni.tracking.grid import choose_grid_stride
from omni.viz.dense import draw_dense_tracks
from omni.viz.field_video import render_field_video
from omni.viz.tracks import draw_tracks

__all__ = [
    "read_display_frames",
    "select_drawn_tracks",
    "write_dense_video",
    "write_field_video",
    "write_overlay",
    "write_plate",
]

NUM_OVERLAY_TRACKS = 800
"""Approximate limit on the tracks drawn per frame."""

NUM_LABELED_TRACKS = 80
"""Approximate limit on the tracks drawn per frame if each is labeled with its index."""

MAX_DRAWN_TRACKS = 5000
"""Limit on the given tracks that are drawn. Dense tracks would hide the video."""

TRAIL_FRAMES = 20
"""Age at which the trails have faded, and so the frames that are drawn ahead of a span."""

log = logging.getLogger(__name__)


def write_overlay(
    run: Run, video: VideoSource | None = None, file: Path | None = None, is_chosen: bool = False
) -> None:
    """Write `overlay.mp4`.

    Args:
        run: The run.
        video: Source video, if it is open; see `read_display_frames`.
        file: File of tracks in the run, which saves time if it holds the default grid.
        is_chosen: Whether to draw the points of that file instead of a grid.
    """
    store = run.store
    with record_stage(run.folder, "visualize"):
        tracks = Tracks.load(file) if file else None
        if tracks is not None and is_chosen:
            tracks = _thin(tracks)
        else:
            tracks = _compute_overlay_tracks(run, NUM_OVERLAY_TRACKS, tracks, True)
        camera = run.scene.camera.maps_to(0, store.region.corner, store.region.extent)

        def draw(part: range) -> Iterator[np.ndarray]:
            times = range(max(0, part.start - TRAIL_FRAMES), part.stop)
            frames = _until_canceled(read_display_frames(run, video, times))
            drawn = draw_tracks(frames, tracks, camera=camera, times=times)
            return islice(drawn, part.start - times.start, None)

        write_in_parts(run.paths.overlay, draw, _split(store), store.timeline.playback_fps)


def write_field_video(run: Run) -> None:
    """Write `field.mp4` of a fitted run."""
    output = run.config.output
    with record_stage(run.folder, "field_video"):
        render_field_video(run.field, run.store, output.render_side, output.render_frames)


def write_dense_video(run: Run, video: VideoSource | None = None) -> None:
    """Draw the run's `dense.npz` in `dense.mp4`; raise `OmniError` if it is damaged."""
    paths = run.paths
    store = run.store
    with record_stage(run.folder, "dense_video"):
        frames = _until_canceled(read_display_frames(run, video))
        drawn = draw_dense_tracks(frames, paths.dense, store.video_size, store.num_frames)
        write_preview(paths.dense_video, drawn, store.timeline.playback_fps, store.timeline.numbers)


def write_plate(store: Store, video: VideoSource) -> None:
    """Write `plate.mp4`, a copy of the video that browsers can play, for the viewer."""

    def draw(part: range) -> Iterator[np.ndarray]:
        return _until_canceled(video.read(np.array(part)))

    with record_stage(store.run, "plate"):
        write_in_parts(RunPaths(store.run).plate, draw, _split(store), video.timeline.playback_fps)


def _split(store: Store) -> list[range]:
    """Return the frames of each span, without the one that it shares with the previous span."""
    stops = [span.stop for span in store.list_spans()]
    return [*starmap(range, pairwise([0, *stops]))]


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


def read_display_frames(
    run: Run, video: VideoSource | None = None, times: range | None = None
) -> Iterable[np.ndarray]:
    """Iterate over the source frames, or over upscaled stored frames if the video is missing."""
    store = run.store
    try:
        video = run.video if video is None else video
        return iter(video) if times is None else video.read(np.array(times))
    except OmniError:
        return (store.to_video_size(store.frames[t]) for t in times or store.span)
