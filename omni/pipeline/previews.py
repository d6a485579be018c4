"""Tracks of a run drawn on its video, and everything else that `omni visualize` makes."""

from collections.abc import Iterable, Iterator, Sequence
from dataclasses import replace
from pathlib import Path
from typing import Literal

import numpy as np
from PIL import Image

from omni.core.tracks import Tracks
from omni.errors import OmniError
from omni.evaluation.truth import load_prediction
from omni.geometry.coords import inside
from omni.io.video.previews import check_pictures, write_pictures
from omni.io.video.source import VideoSource
from omni.io.video.writing import write_video
from omni.pipeline.exports import export
from omni.pipeline.queries import cover
from omni.pipeline.run import Run, as_run, load, protect_inputs, video_of
from omni.runtime.arguments import validate_arguments
from omni.runtime.files import make_folder, replacing
from omni.runtime.progress import progress_bar, watched
from omni.storage.lock import locked
from omni.storage.report import timed
from omni.tracking.explanation import Explanation
from omni.viz.field_videos import render_videos
from omni.viz.key_frames import draw_moments
from omni.viz.summaries import Summaries
from omni.viz.tracks import draw_tracks, value_colors

__all__ = ["Coloring", "draw", "explain", "plate", "visualize"]

Coloring = Literal["track", "sigma", "speed", "visibility"]

SHOWN, NUMBERED = 800, 80
"""About as many tracks as a picture holds, without numbers and with them."""


@validate_arguments
def visualize(
    run: Run | Path | str,
    video: VideoSource | Path | str | None = None,
    tracks: Tracks | None = None,
    answered: Tracks | None = None,
    device: str | None = None,
) -> None:
    """Write the overlay of a run, and once it is fitted colour, depth and TensorBoard summaries.

    Args:
        run: preprocessed, or its folder.
        video: what it was made from, to draw on; None: as `draw`.
        tracks: what is drawn; default points all over the picture in every frame.
        answered: tracks just read out of the run without corrections, which need not be again.
        device: auto, cpu, cuda or cuda:N. Defaults to the run's setting.

    Raises:
        OmniError: no such run, not preprocessed, damaged, in use, or it cannot be written.
    """
    opened = as_run(run, device)
    with locked(opened.folder):
        folder, store, output = opened.folder, opened.store, opened.config.output
        if isinstance(video, Path | str):
            video = video_of(folder, video)
        if tracks is not None:
            tracks = _fit_to_video(tracks, opened)
        if opened.fitted and not (folder / "tracks.npz").is_file():
            export(opened, None, edits=False)
        with timed(folder, "visualize"):
            rate = store.timeline.played
            if video is not None:
                # The video as it is shown, for the page on which tracks are seen.
                with progress_bar("plate.mp4", len(video), unit="frames") as bar:
                    write_video(folder / "plate.mp4", watched(video, bar.update), rate, crf=20)
            shown = _overlay_tracks(opened, SHOWN, answered) if tracks is None else tracks
            drawn = draw_tracks(plate(opened, video), shown)
            write_pictures(folder / "overlay.mp4", drawn, rate, store.timeline.numbers)
            if opened.fitted is None:
                return
            render_videos(opened.reader, folder, output.render_side, output.render_frames)
            with Summaries(folder / "tensorboard", opened.config) as summaries:
                summaries.results(opened.fitted[1], store, shown, opened.report)


@validate_arguments
def draw(
    run: Path | str,
    out: Path | str,
    video: Path | str | None = None,
    color: Coloring = "track",
    trail: int = 12,
    stabilise: bool = False,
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
        stabilise: remove the camera's motion from the picture.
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
    check_pictures(Path(out))
    opened = load(run, device=device)
    source = None if video is None else video_of(opened.folder, video)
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
        frames = plate(opened, source)
        if stabilise:
            one, frames = _stabilised(opened, one, frames)
        colors = None if color == "track" else value_colors(one, color)
        drawn.append(draw_tracks(frames, one, trail, colors, numbered))
    pictures = (np.concatenate(both, axis=1) for both in zip(*drawn, strict=True))
    write_pictures(Path(out), pictures, store.timeline.played, store.timeline.numbers)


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
    explanation = opened.reader.explain(query)
    if out is not None:
        make_folder(Path(out).parent)
        picture = draw_moments(explanation, plate(opened))
        with replacing(Path(out)) as temporary:
            Image.fromarray(picture).save(temporary, "PNG")
    return explanation


def _fit_to_video(tracks: Tracks, run: Run) -> Tracks:
    """Rescale tracks to the run's frame size; raise `OmniError` if their length differs."""
    count = tracks.tracks.shape[1]
    if count != run.store.num_frames:
        raise OmniError(f"the tracks cover {count} frames, the video {run.store.num_frames}")
    return tracks.resized(run.store.video_size)


def _overlay_tracks(run: Run, count: int, answered: Tracks | None = None) -> Tracks:
    """Tracks that cover the picture in every frame: `count` in each, fewer in a small one."""
    height, width = run.store.video_size
    stride = max(run.config.output.grid, round(np.sqrt(height * width / count)))
    grid = run.store.region.queries(0, stride)
    same = answered is not None and np.array_equal(answered.query_points, grid)
    return cover(run, stride, answered if same and not run.edits.of_tracks else None)


def plate(run: Run, video: VideoSource | None = None) -> Iterable[np.ndarray]:
    """Pictures of the video's size: its own, or those of the store where it is gone."""
    try:
        return iter(run.video if video is None else video)
    except OmniError:
        return map(run.store.full_size, run.store.frames)


def _stabilised(
    run: Run, tracks: Tracks, frames: Iterable[np.ndarray]
) -> tuple[Tracks, Iterator[np.ndarray]]:
    """Tracks and pictures as the middle frame's camera sees the background."""
    size, transforms = run.store.video_size, run.transforms(run.store.num_frames // 2)
    warped = (transforms.picture(t, frame)[0] for t, frame in enumerate(frames))
    still = transforms.apply(tracks.tracks.astype(np.float64)).astype(np.float32)
    shown = inside(tracks.tracks, size)[..., None]
    return replace(tracks, tracks=np.where(shown, still, np.float32(np.nan))), warped
