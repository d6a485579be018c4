"""The registry of track formats, and atomic export to any of them."""

import logging
import os
import re
from collections.abc import Callable, Sequence
from dataclasses import dataclass, replace
from importlib import import_module
from importlib.metadata import EntryPoint, entry_points
from pathlib import Path
from typing import Any, Literal

import numpy as np
from pydantic import AliasPath, BaseModel, Field, ValidationError

from omni.errors import OmniError, reject_options
from omni.geometry.timeline import Timeline
from omni.io.tracks.data import TrackData
from omni.io.tracks.gaps import check_thresholds
from omni.io.tracks.keyframes import warn_about_keyframes
from omni.io.tracks.naming import list_track_names
from omni.io.tracks.npz import write_compressed
from omni.io.tracks.shape_of_motion import match_exported_files
from omni.io.tracks.stored_pixels import Pixels, convert_pixels
from omni.runtime.arguments import validate_arguments
from omni.runtime.files import atomic_path, make_folder, read_json, reject_folder

__all__ = ["FORMATS", "check_replaceable", "find_format", "save_tracks"]

log = logging.getLogger(__name__)

TrackWriter = Callable[[TrackData, Sequence[str], Path], None]

ENTRY_POINT_GROUP = "omni.tracks"
"""Entry point group of format plugins. Each entry names a function `write(tracks, names, path)`,
whose optional attribute `suffixes` lists its file extensions."""

_SURROGATE_ESCAPES = re.compile("[\udc80-\udcff]")
"""Characters by which Python represents the undecodable bytes of a file name."""

_UNSUPPORTED_OPTIONS = {
    "nuke": ("images",),
    "cornerpin": ("names", "images", "max_sigma"),
    "equalizer": ("fps", "images"),
    "aftereffects": ("names", "images"),
    "blender": ("images",),
    "colmap": ("names", "fps"),
    "deeplabcut": ("fps", "images"),
    "deeplabcut_h5": ("fps", "images"),
    "tapvid": ("names", "first_frame", "fps", "images"),
    "cotracker": ("first_frame", "images"),
    "mosca": ("first_frame", "images"),
    "shape_of_motion": ("names", "first_frame", "fps"),
    "rerun": ("images",),
    "usd": ("images",),
}
"""Options of `save_tracks` that each format cannot represent."""


@dataclass(frozen=True)
class Format:
    """An export format for tracks.

    Attributes:
        name: Value of `--format` that selects the format.
        suffixes: File extensions that select the format. The first matching format is used.
        applications: Programs that read the format.
        function: Writer of a plugin format. Built-in writers are imported from the module `name`.
        extra: Name of the pip extra that the writer requires, or empty.
        is_long_table: Whether each position has its own row, so occluded ones can be omitted.
        first: Number that the target program gives the first frame; None keeps the source number.
        counts_movies_from_one: Whether a movie starts at 1, but image files keep their numbers.
        pixels: The pixels that the target program counts.
        counts_decoded_frames: Whether frames are numbered without gaps for dropped frames.
        read_as: What omni itself reads the files as: tracks wherever it accepts any, only ground
            truth, or nothing.
        is_folder: Whether the output is a folder of files.
        dense_arrays: Arrays that a dense export needs: all, those of compact tracks, or the latter
            unless the user requests all.
        position_bytes: Size of a position in the output, if it exceeds that of those arrays.
    """

    name: str
    suffixes: tuple[str, ...]
    applications: str
    function: TrackWriter | None = None
    extra: str = ""
    is_long_table: bool = False
    first: int | None = None
    counts_movies_from_one: bool = False
    pixels: Pixels = "displayed"
    counts_decoded_frames: bool = False
    read_as: Literal["tracks", "truth", ""] = ""
    is_folder: bool = False
    dense_arrays: Literal["all", "compact", "either"] = "all"
    position_bytes: int = 0

    def supports(self, option: str) -> bool:
        """Check whether an option of `save_tracks` affects files of this format."""
        if option == "visible_only":
            return self.is_long_table
        if option == "compress":
            return self.name == "npz"
        return option not in _UNSUPPORTED_OPTIONS.get(self.name, ())

    @validate_arguments
    def check_options(
        self, fps: float | None = None, max_sigma: float | None = None, **others: Any
    ) -> None:
        """Raise `OmniError` if an option of `save_tracks` is out of range or unsupported."""
        if fps is not None and not 0 < fps < 1e6:
            raise OmniError(f"invalid --fps {fps:g}: give a positive frame rate")
        check_thresholds(max_sigma=max_sigma)
        options = {"fps": fps, "max_sigma": max_sigma, **others}
        unsupported = {name: value for name, value in options.items() if not self.supports(name)}
        reject_options(f"not supported by the {self.name} format", **unsupported)

    def writer(self) -> TrackWriter:
        """Import and return the writer function.

        Raises:
            OmniError: A required library is not installed.
        """
        if self.function:
            return self.function
        try:
            write: TrackWriter = import_module(f"omni.io.tracks.{self.name}").write
        except ImportError as error:
            raise OmniError(
                f"the format {self.name} needs {error.name}: "
                f'pip install "omni-motion[{self.extra}]"'
            ) from None
        return write


FORMATS = (
    Format("npz", (".npz",), "numpy, omni", read_as="tracks", dense_arrays="either"),
    Format("csv", (".csv",), "pandas, napari, R, any spreadsheet", is_long_table=True),
    Format("parquet", (".parquet",), "pandas, polars, DuckDB", extra="science", is_long_table=True),
    Format("nuke", (".nk",), "Nuke: Tracker4", counts_movies_from_one=True, pixels="stored"),
    Format(
        "cornerpin",
        (),
        "Nuke: CornerPin2D, of four tracks",
        counts_movies_from_one=True,
        pixels="stored",
    ),
    Format("equalizer", (".txt",), "3DEqualizer, Syntheyes, PFTrack", first=1, pixels="stored"),
    Format("aftereffects", (), "After Effects: keyframe data to paste", first=0, pixels="stored"),
    Format("blender", (".py",), "Blender: run it in the text editor", first=1, pixels="stored"),
    Format("colmap", (".db",), "COLMAP, GLOMAP, pycolmap", pixels="extracted"),
    Format(
        "deeplabcut",
        (),
        "DeepLabCut and compatible tools",
        first=0,
        pixels="stored",
        counts_decoded_frames=True,
    ),
    Format(
        "deeplabcut_h5",
        (".h5",),
        "DeepLabCut, napari",
        extra="science",
        first=0,
        pixels="stored",
        counts_decoded_frames=True,
    ),
    Format("tapvid", (".pkl",), "TAP-Vid's evaluation", read_as="truth", dense_arrays="compact"),
    Format(
        "cotracker",
        (),
        "code written for CoTracker's output",
        pixels="extracted",
        read_as="tracks",
        dense_arrays="compact",
    ),
    Format("mosca", (), "MoSca", pixels="extracted", read_as="tracks", dense_arrays="compact"),
    Format(
        "shape_of_motion",
        (),
        "Shape of Motion",
        first=1,
        pixels="extracted",
        is_folder=True,
        dense_arrays="compact",
        position_bytes=16,
    ),
    Format("rerun", (".rrd",), "rerun", extra="vfx"),
    Format("usd", (".usdc", ".usda"), "Houdini, Maya, usdview", extra="vfx"),
    Format(
        "zarr",
        (".zarr",),
        "xarray, dask, napari",
        extra="science",
        is_folder=True,
        dense_arrays="either",
    ),
)
"""Built-in formats. Those without an extension of their own are selected with `--format`.

Sources for the frame numbering: ayon-nuke's load_clip.py, tracksperanto's import/equalizer4.rb,
After Effects' clipboard data, the default of bpy.types.MovieClip.frame_start,
deeplabcut.utils.auxfun_videos, and Shape of Motion's preproc/extract_frames.py.
"""


def find_format(path: Path, name: str = "") -> Format:
    """Look up a format by name or, if `name` is empty, by the extension of `path`.

    Plugins are imported only if no built-in format matches.

    Raises:
        OmniError: No format matches, or its plugin cannot be imported.

    Examples:
        >>> find_format(Path("tracks.nk")).applications
        'Nuke: Tracker4'
    """
    suffix = path.suffix.lower()
    for candidate in FORMATS:
        if candidate.name == name or (not name and suffix in candidate.suffixes):
            return candidate
    plugins = entry_points(group=ENTRY_POINT_GROUP)
    if name in plugins.names:
        return _load_plugin_format(plugins[name])
    if name:
        names = ", ".join([*(candidate.name for candidate in FORMATS), *sorted(plugins.names)])
        raise OmniError(f"unknown --format {name!r}: choose one of {names}")
    known_suffixes = [extension for builtin in FORMATS for extension in builtin.suffixes]
    advice = ": change the extension, or pass --format"
    for entry_point in plugins:
        try:
            candidate = _load_plugin_format(entry_point)
        except OmniError as error:  # another plugin may still match
            advice = f", and {error}"
            continue
        if suffix in candidate.suffixes:
            return candidate
        known_suffixes += candidate.suffixes
    raise OmniError(
        f"{path} does not have the extension of a known format ({' '.join(known_suffixes)}){advice}"
    )


def _load_plugin_format(entry_point: EntryPoint) -> Format:
    """Import the format that an installed package registers as an entry point."""
    try:
        write: TrackWriter = entry_point.load()
    except Exception as error:  # a plugin can raise anything on import
        raise OmniError(
            f"the format {entry_point.name} ({entry_point.value}) could not be loaded "
            f"({type(error).__name__}: {error}): repair its package, or choose another format"
        ) from error
    return Format(entry_point.name, tuple(getattr(write, "suffixes", ())), entry_point.value, write)


class _ZarrMetadata(BaseModel):
    """The entry of `zarr.json` that lists the arrays written by omni."""

    arrays: list[str] = Field(validation_alias=AliasPath("attributes", "omni_arrays"))


def _match_zarr_files(path: Path) -> re.Pattern[str] | None:
    """Return a pattern of the files that omni wrote in a Zarr store, or None if there are none."""
    try:
        metadata = _ZarrMetadata.model_validate(read_json(path / "zarr.json"))
    except ValidationError:
        return None
    arrays = "|".join(map(re.escape, metadata.arrays))
    return re.compile(rf"zarr\.json|({arrays})(/zarr\.json|/c(/\d+)*)?") if arrays else None


def check_replaceable(path: Path, format: str = "") -> None:
    """Check that saving tracks at a path deletes nothing but an earlier export.

    Raises:
        OmniError: The path is a folder that holds more than an earlier export in this format, or
            is a file where the format needs a folder.
    """
    if format == "shape_of_motion":
        if path.is_file() or path.name in ("", ".."):
            raise OmniError(f"{path} cannot become a folder of tracks: name a new folder with -o")
        exported = match_exported_files(path)
    elif (format or path.suffix.lower()[1:]) == "zarr":
        exported = _match_zarr_files(path)
    else:
        return reject_folder(path)
    for file in path.rglob("*"):
        name = file.relative_to(path).as_posix()
        if file.name != ".DS_Store" and not (exported and exported.fullmatch(name)):
            raise OmniError(
                f"replacing {path} would delete {name}, which omni did not write: move "
                f"{name} elsewhere, or "
                "choose another output with -o"
            )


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

    Raises:
        OmniError: The format is unknown, lacks its library, or does not support an option or the
            times; the number of names is wrong; or the file is protected or cannot be written.
    """
    path = Path(path)
    if tracks.output_guard is not None:
        tracks.output_guard(path)
    file_format = find_format(path, format)
    file_format.check_options(
        fps,
        max_sigma,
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
    if max_sigma is not None:
        if tracks.sigma.size and np.isnan(tracks.sigma).all():
            reject_options("these tracks have no uncertainty", max_sigma=max_sigma)
        tracks = replace(tracks, visible=tracks.visible & ~(tracks.sigma > np.float32(max_sigma)))
    if visible_only:
        visible = tracks.visible[..., None]
        tracks = replace(tracks, tracks=np.where(visible, tracks.tracks, np.float32(np.nan)))
    image_files = [] if images is None else _list_images(Path(images))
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
    files = _decode_non_utf8_names(timeline.names)
    tracks = replace(tracks, timeline=replace(timeline, names=files))
    if tracks.point_names is not None:
        tracks = replace(tracks, point_names=_decode_non_utf8_names(tracks.point_names))
    # The files that omni reads back hold only `point_names`, so that unnamed points stay so.
    needs_names = file_format.supports("names") and file_format.read_as != "tracks"
    check_replaceable(path, format)
    make_folder(path.parent)
    with atomic_path(path) as temporary:
        write(tracks, list_track_names(tracks) if needs_names else [], temporary)
    warn_about_keyframes(file_format.name, predicted, tracks.visible, tracks.timeline)
    if tracks.point_names is not None and not file_format.supports("names"):
        log.warning("the %s format has no place for the names of the points", file_format.name)


def _decode_non_utf8_names(names: np.ndarray) -> np.ndarray:
    """Reinterpret names that are not valid UTF-8 as Latin-1, so that they can be written."""
    return np.array(
        [
            os.fsencode(name).decode("latin-1") if _SURROGATE_ESCAPES.search(name) else name
            for name in names
        ],
        str,
    )


def _list_images(folder: Path) -> list[Path]:
    from omni.io.images.reading import list_images

    return list_images(folder)


def _attach_image_names(timeline: Timeline, files: Sequence[Path]) -> Timeline:
    """Return a timeline with the frame names taken from the images of a folder."""
    # When extracting images, FFmpeg fills in dropped frames; other programs do not.
    has_only_decoded_frames = len(files) == timeline.positions.max() + 1
    indices = timeline.positions if has_only_decoded_frames else timeline.numbers - timeline.first
    if indices.max() >= len(files):
        raise OmniError(
            f"{files[0].parent} holds {len(files)} images, but the tracks reach frame "
            f"{timeline.numbers.max():g}: give a folder with all frames"
        )
    return replace(timeline, names=np.array([files[round(index)].name for index in indices]))
