"""Tracks of a run drawn on its video, and everything else that `omni visualize` makes."""

from collections.abc import Iterable, Iterator, Sequence
from dataclasses import replace
from pathlib import Path
from typing import Literal

import numpy as np

from omni.errors import OmniError
from omni.evaluation.truth import load_prediction
from omni.geometry.coords import inside
from omni.io.images.encoding import write_png
from omni.io.tracks.api import Tracks
from omni.io.video.previews import check_preview_path, write_preview
from omni.io.video.source import VideoSource
from omni.io.video.writing import write_video
from omni.pipeline.exports import export
from omni.pipeline.inputs import open_source_video
from omni.pipeline.loading import as_run, load, protect_inputs
from omni.pipeline.queries import cover_video
from omni.pipeline.run import Run
from omni.runtime.arguments import validate_arguments
from omni.runtime.files import make_folder
from omni.runtime.progress import progress_bar, with_progress
from omni.storage.layout import RunPaths
from omni.storage.lock import lock_run
from omni.storage.report import record_stage
from omni.tracking.explanation import Explanation
from omni.viz.field_videos import render_videos
from omni.viz.key_frames import draw_key_frames
from omni.viz.summaries import Summaries
from omni.viz.tracks import draw_tracks, value_colors

__all__ = ["Coloring", "draw", "explain", "read_display_frames", "visualize"]

Coloring = Literal["track", "sigma", "speed", "visibility"]

SHOWN, NUMBERED = 800, 80
"""About as many tracks as a picture holds, without numbers and with them."""


@validate_arguments
def visualize(
    run: Run | Path | str,
    video: VideoSource | Path | str | None = None,
    tracks: Tracks | None = None,
    precomputed: Tracks | None = None,
    device: str | None = None,
) -> None:
    """Write the overlay of a run, and once it is fitted colour, depth and TensorBoard summaries.

    Args:
        run: preprocessed, or its folder.
        video: what it was made from, to draw on; None: as `draw`.
        tracks: what is drawn; default points all over the picture in every frame.
        precomputed: tracks just read out of the run without corrections, which need not be again.
        device: auto, cpu, cuda or cuda:N. Defaults to the run's setting.

    Raises:
        OmniError: no such run, not preprocessed, damaged, in use, or it cannot be written.
    """
    opened = as_run(run, device)
    with lock_run(opened.folder):
        folder, store, output = opened.folder, opened.store, opened.config.output
        if isinstance(video, Path | str):
            video = open_source_video(folder, video)
        if tracks is not None:
            tracks = _fit_to_video(tracks, opened)
        if opened.fitted and not RunPaths(folder).tracks.is_file():
            export(opened, None, edits=False)
        with record_stage(folder, "visualize"):
            rate = store.timeline.playback_fps
            if video is not None:
                # The video as it is shown, for the page on which tracks are seen.
                with progress_bar("plate.mp4", len(video), unit="frames") as bar:
                    write_video(
                        RunPaths(folder).plate, with_progress(video, bar.update), rate, crf=20
                    )
            shown = _overlay_tracks(opened, SHOWN, precomputed) if tracks is None else tracks
            drawn = draw_tracks(read_display_frames(opened, video), shown)
            write_preview(RunPaths(folder).overlay, drawn, rate, store.timeline.numbers)
            field_predictor = opened.predictor.field_predictor
            if field_predictor is None:
                return
            render_videos(field_predictor, folder, output.render_side, output.render_frames)
            with Summaries(RunPaths(folder).tensorboard, opened.config) as summaries:
                summaries.log_results(opened.fitted[1], store, shown, opened.report)


@validate_arguments
def draw(
    run: Path | str,
    out: Path | str,
    video: Path | str | None = None,
    color: Coloring = "track",
    trail: int = 12,
    stabilize: bool = False,
    numbered: bool = False,
    compare: Path | str | None = None,
    tracks: Path | str | None = None,
    device: str | None = None,
) -> None:
    """Draw tracks on the video of a run.

    Args:
        run: preprocessed run folder, which is only read.
        out: `.mp4`, `.gif`, `.webp`, or `NAME.####.png` for a picture of each frame.
        video: what the run was made from, where that has been moved; where it is gone, the run's
            own smaller frames are drawn on, enlarged.
        color: of each track its own, or by sigma, speed or visibility in each frame.
        trail: length in frames; 0 draws none.
        stabilize: remove the camera's motion from the picture.
        numbered: write each track's number beside it.
        compare: tracks of another method, drawn on the same frames beside ours.
        tracks: what to draw; default a set that covers the picture in all frames.
        device: auto, cpu, cuda or cuda:N. Defaults to the run's setting.

    Raises:
        OmniError: no such run or file, tracks of other frames, or it cannot be written.
    """
    if trail < 0:
        raise OmniError(f"invalid --trail {trail}: give a number of frames, or 0 for no trail")
    protect_inputs(out, run, video, compare, tracks)
    check_preview_path(Path(out))
    opened = load(run, device=device)
    source = None if video is None else open_source_video(opened.folder, video)
    store, size = opened.store, opened.store.video_size
    shown = [
        _overlay_tracks(opened, NUMBERED if numbered else SHOWN)
        if tracks is None
        else load_prediction(tracks, size)
    ]
    if compare is not None:
        shown.append(load_prediction(compare, size))
    drawn = []
    for one in [_fit_to_video(each, opened) for each in shown]:
        frames = read_display_frames(opened, source)
        if stabilize:
            one, frames = _stabilised(opened, one, frames)
        colors = None if color == "track" else value_colors(one, color)
        drawn.append(draw_tracks(frames, one, trail, colors, numbered))
    pictures = (np.concatenate(both, axis=1) for both in zip(*drawn, strict=True))
    write_preview(Path(out), pictures, store.timeline.playback_fps, store.timeline.numbers)


@validate_arguments
def explain(
    run: Run | Path | str,
    query: Sequence[float],
    out: Path | str | None = None,
    device: str | None = None,
) -> Explanation:
    """Why the track of a query t, y, x is where it is.

    Args:
        run: preprocessed, or its folder, which is only read.
        query: of the track.
        out: `.png` with what lies around the point in the frames that matter.
        device: auto, cpu, cuda or cuda:N. Defaults to the run's setting.

    Raises:
        OmniError: no such run, the query lies outside of it, or the picture cannot be written.
    """
    if out is not None:
        protect_inputs(out, run)
    opened = as_run(run, device)
    if out is not None and Path(out).suffix.lower() != ".png":
        raise OmniError(f"cannot write {out}: the explanation is a PNG image, so use NAME.png")
    explanation = opened.predictor.explain(query)
    if out is not None:
        make_folder(Path(out).parent)
        picture = draw_key_frames(explanation, read_display_frames(opened))
        write_png(Path(out), picture)
    return explanation


def _fit_to_video(tracks: Tracks, run: Run) -> Tracks:
    """Rescale tracks to the run's frame size; raise `OmniError` if their length differs."""
    count = tracks.tracks.shape[1]
    if count != run.store.num_frames:
        raise OmniError(f"the tracks cover {count} frames, the video {run.store.num_frames}")
    return tracks.resized(run.store.video_size)


def _overlay_tracks(run: Run, count: int, precomputed: Tracks | None = None) -> Tracks:
    """Tracks that cover the picture in every frame: `count` in each, fewer in a small one."""
    height, width = run.store.video_size
    stride = max(run.config.output.grid, round(np.sqrt(height * width / count)))
    grid = run.store.region.grid_queries(0, stride)
    same = precomputed is not None and np.array_equal(precomputed.query_points, grid)
    return cover_video(run, stride, precomputed if same and not run.edits.track_edits else None)


def read_display_frames(run: Run, video: VideoSource | None = None) -> Iterable[np.ndarray]:
    """Pictures of the video's size: its own, or those of the store where it is gone."""
    try:
        return iter(run.video if video is None else video)
    except OmniError:
        return map(run.store.to_video_size, run.store.frames)


def _stabilised(
    run: Run, tracks: Tracks, frames: Iterable[np.ndarray]
) -> tuple[Tracks, Iterator[np.ndarray]]:
    """Tracks and pictures as the middle frame's camera sees the background."""
    size, transforms = run.store.video_size, run.transforms(run.store.num_frames // 2)
    warped = (transforms.warp_frame(t, frame)[0] for t, frame in enumerate(frames))
    still = transforms.apply(tracks.tracks.astype(np.float64)).astype(np.float32)
    shown = inside(tracks.tracks, size)[..., None]
    return replace(tracks, tracks=np.where(shown, still, np.float32(np.nan))), warped
