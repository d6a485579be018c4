"""Convert tracks to the conventions of a format, and export them atomically."""

import logging
import re
from collections.abc import Sequence
from dataclasses import replace
from pathlib import Path

import numpy as np

from omni.errors import OmniError, reject_options
from omni.geometry.timeline import Timeline
from omni.io.tracks.data import TrackData
from omni.io.tracks.gaps import find_believed
from omni.io.tracks.keyframes import warn_about_keyframes
from omni.io.tracks.naming import list_track_names
from omni.io.tracks.npz import write_compressed
from omni.io.tracks.registry import Format, check_replaceable, find_format
from omni.io.tracks.stored_pixels import convert_pixels
from omni.runtime.arguments import validate_arguments
from omni.runtime.files import atomic_path, make_folder

__all__ = ["save_tracks"]

log = logging.getLogger(__name__)

_SURROGATE = re.compile("[\ud800-\udfff]")
"""Characters by which Python represents the undecodable bytes of a name."""


@validate_arguments
def save_tracks(
    tracks: TrackData,
    path: Path | str,
    format: str = "",
    names: Sequence[str] | None = None,
    first_frame: int | None = None,
    fps: float | None = None,
    images: Path | str | None = None,
    max_sigma: float | None = None,
    visible_only: bool = False,
    compress: bool = False,
    min_confidence: float | None = None,
) -> None:
    """Export tracks, replacing any existing file atomically.

    An export to a compositing program logs a warning that names its missing and doubtful keys.

    Args:
        tracks: Tracks to export.
        path: Output file. Its extension selects the format unless `format` is given.
        format: Name of a format in `FORMATS`, or of a plugin format.
        names: Names of the N tracks. Defaults to their `point_names`. In formats other than
            `.npz`, unnamed tracks are called `track_0`, `track_1`, ...
        first_frame: Number of the video's first frame. Defaults to the convention of the target
            program if it has one, and otherwise to the source frame number.
        fps: Frame rate of the source video, overriding the recorded one.
        images: Folder with one image per video frame, whose file names the export refers to.
        max_sigma: Mark positions with a larger uncertainty, in pixels, as not visible.
        visible_only: Omit the rows of positions that are not visible (`.csv` and `.parquet`).
        compress: Round the positions to 1/64 px and sigma to within 7%, and deflate (`.npz`).
        min_confidence: Mark positions with a lower confidence as not visible.

    Raises:
        OmniError: The format is unknown, lacks its library, or does not support an option or the
            times; the names are too few, too many or not UTF-8; or the file is protected or cannot
            be written.
    """
    path = Path(path)
    if tracks.output_guard is not None:
        tracks.output_guard(path)
    file_format = find_format(path, format)
    file_format.check_options(
        fps,
        max_sigma,
        min_confidence,
        names=names,
        first_frame=first_frame,
        images=images,
        visible_only=visible_only,
        compress=compress,
    )
    write = write_compressed if compress else file_format.writer()
    if names is not None:
        tracks = tracks.with_names(names)
    predicted = tracks
    if max_sigma is not None or min_confidence is not None:
        if tracks.sigma.size and np.isnan(tracks.sigma).all():
            reject_options("these tracks have no uncertainty", max_sigma=max_sigma)
        if tracks.sigma.size and np.isnan(tracks.confidence).all():
            reject_options("these tracks have no confidence", min_confidence=min_confidence)
        tracks = replace(tracks, visible=find_believed(tracks, min_confidence or 0, max_sigma))
    if visible_only:
        visible = tracks.visible[..., None]
        tracks = replace(tracks, tracks=np.where(visible, tracks.tracks, np.float32(np.nan)))
    image_files = []
    if images is not None:
        from omni.io.images.reading import list_images

        image_files = list_images(Path(images))
    tracks = convert_pixels(tracks, file_format.pixels, *image_files[:1])
    timeline = _attach_image_names(tracks.timeline, image_files) if image_files else tracks.timeline
    timeline = timeline if fps is None else timeline.with_rate(fps)
    if file_format.counts_decoded_frames:
        timeline = replace(timeline, numbers=timeline.positions, first=0)
    first = file_format.first if first_frame is None else first_frame
    if first is not None:
        timeline = timeline.renumber(first)
    elif file_format.counts_movies_from_one:
        timeline = timeline.count_movie_from_one()
    tracks = replace(tracks, timeline=timeline)
    _check_encoding(tracks, file_format)
    # The files that omni reads back hold only `point_names`, so that unnamed points stay so.
    needs_names = file_format.supports("names") and file_format.read_as != "tracks"
    check_replaceable(path, format)
    make_folder(path.parent)
    with atomic_path(path) as temporary:
        write(tracks, list_track_names(tracks) if needs_names else [], temporary)
    warn_about_keyframes(file_format.name, predicted, tracks.visible, tracks.timeline)
    if tracks.point_names is not None and not file_format.supports("names"):
        log.warning("the %s format has no place for the names of the points", file_format.name)


def _check_encoding(tracks: TrackData, file_format: Format) -> None:
    """Refuse names that are not UTF-8, unless the format can keep the bytes of a file name."""
    names = []
    if tracks.point_names is not None and file_format.supports("names"):
        names += tracks.point_names.tolist()
    if file_format.supports("images") and file_format.name not in ("npz", "shape_of_motion"):
        names += tracks.timeline.names.tolist()
    if name := next(filter(_SURROGATE.search, names), None):
        raise OmniError(
            f"the name {name!a} is not valid UTF-8, which the {file_format.name} format needs: "
            "give a folder of renamed frames with --images, or name the tracks with --names"
        )


def _attach_image_names(timeline: Timeline, files: Sequence[Path]) -> Timeline:
    """Return a timeline with the frame names taken from the images of a folder.

    The folder has an image for each frame number, as FFmpeg fills in dropped frames. Only one that
    ends with the last decoded frame is taken to have an image for each of those.
    """
    indices = timeline.numbers - timeline.first
    has_dropped_frames = not np.allclose(indices, timeline.positions)
    reading = "repeats an image for each, as FFmpeg does. If not, extract the frames with FFmpeg"
    if len(files) == timeline.positions.max() + 1:
        indices, reading = timeline.positions, "leaves them out, as OpenCV does"
    if indices.max() >= len(files):
        raise OmniError(
            f"{files[0].parent} holds {len(files)} images, but the tracks reach frame "
            f"{timeline.numbers.max():g}: give a folder with all frames"
        )
    if has_dropped_frames:
        log.warning("the video has dropped frames: assuming that %s %s", files[0].parent, reading)
    return replace(timeline, names=np.array([files[round(index)].name for index in indices]))
