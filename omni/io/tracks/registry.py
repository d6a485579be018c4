"""The registry of track formats: their conventions, options and files."""

import re
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from importlib import import_module
from importlib.metadata import EntryPoint, entry_points
from pathlib import Path
from typing import Any, Literal

from pydantic import AliasPath, BaseModel, Field, ValidationError

from omni.errors import OmniError, reject_options
from omni.io.tracks.data import TrackData
from omni.io.tracks.gaps import check_thresholds
from omni.io.tracks.shape_of_motion import match_exported_files
from omni.io.tracks.stored_pixels import Pixels
from omni.runtime.arguments import validate_arguments
from omni.runtime.files import read_json, reject_folder
from omni.runtime.limits import MAX_FPS
from omni.runtime.packages import explain_missing_packages

__all__ = ["FORMATS", "Format", "check_replaceable", "find_format"]

TrackWriter = Callable[[TrackData, Sequence[str], Path], None]

ENTRY_POINT_GROUP = "omni.tracks"
"""Entry point group of format plugins. Each entry names a function `write(tracks, names, path)`,
whose optional attribute `suffixes` lists its file extensions."""

_UNSUPPORTED_OPTIONS = {
    "nuke": ("images",),
    "cornerpin": ("names", "images", "max_sigma", "min_confidence"),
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
        function: Writer of a plugin format. Built-in writers are imported from the module `name`.
        extra: Name of the pip extra that the writer requires, or empty.
        is_long_table: Whether each position has its own row, so occluded ones can be omitted.
        first: Number that the target program gives the first frame; None keeps the source number.
        counts_movies_from_one: Whether a movie starts at 1, but image files keep their numbers.
        pixels: The pixels that the target program counts.
        counts_decoded_frames: Whether frames are numbered without gaps for dropped frames.
        read_as: What omni itself reads the files as: tracks wherever it accepts any, only ground
            truth, or nothing.
        dense_arrays: Arrays that a dense export needs: all, those of compact tracks, or the latter
            unless the user requests all.
        position_bytes: Size of a position in the output, if it exceeds that of those arrays.
    """

    name: str
    suffixes: tuple[str, ...]
    function: TrackWriter | None = None
    extra: str = ""
    is_long_table: bool = False
    first: int | None = None
    counts_movies_from_one: bool = False
    pixels: Pixels = "displayed"
    counts_decoded_frames: bool = False
    read_as: Literal["tracks", "truth", ""] = ""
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
        self,
        fps: float | None = None,
        max_sigma: float | None = None,
        min_confidence: float | None = None,
        **others: Any,
    ) -> None:
        """Raise `OmniError` if an option of `save_tracks` is out of range or unsupported."""
        if fps is not None and not 0 < fps < MAX_FPS:
            raise OmniError(f"invalid --fps {fps:g}: give a positive frame rate")
        check_thresholds(min_confidence, max_sigma)
        options = {"fps": fps, "max_sigma": max_sigma, "min_confidence": min_confidence, **others}
        unsupported = {name: value for name, value in options.items() if not self.supports(name)}
        reject_options(f"not supported by the {self.name} format", **unsupported)

    def writer(self) -> TrackWriter:
        """Import and return the writer function.

        Raises:
            OmniError: A required library is not installed.
        """
        if self.function:
            return self.function
        with explain_missing_packages(f"the format {self.name}", self.extra):
            write: TrackWriter = import_module(f"omni.io.tracks.{self.name}").write
        return write


FORMATS = (
    Format("npz", (".npz",), read_as="tracks", dense_arrays="either"),
    Format("csv", (".csv",), is_long_table=True),
    Format("parquet", (".parquet",), extra="science", is_long_table=True),
    Format("nuke", (".nk",), counts_movies_from_one=True, pixels="stored"),
    Format("cornerpin", (), counts_movies_from_one=True, pixels="stored"),
    Format("equalizer", (".txt",), first=1, pixels="stored"),
    Format("aftereffects", (), first=0, pixels="stored"),
    Format("blender", (".py",), first=1, pixels="stored"),
    Format("colmap", (".db",), pixels="extracted"),
    Format("deeplabcut", (), first=0, pixels="stored", counts_decoded_frames=True),
    Format(
        "deeplabcut_h5",
        (".h5",),
        extra="science",
        first=0,
        pixels="stored",
        counts_decoded_frames=True,
    ),
    Format("tapvid", (".pkl",), read_as="truth", dense_arrays="compact"),
    Format("cotracker", (), pixels="extracted", read_as="tracks", dense_arrays="compact"),
    Format("mosca", (), pixels="extracted", read_as="tracks", dense_arrays="compact"),
    Format(
        "shape_of_motion",
        (),
        first=1,
        pixels="extracted",
        dense_arrays="compact",
        position_bytes=16,
    ),
    Format("rerun", (".rrd",), extra="vfx"),
    Format("usd", (".usdc", ".usda"), extra="vfx"),
    Format("zarr", (".zarr",), extra="science", dense_arrays="either"),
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
        >>> find_format(Path("tracks.nk")).name
        'nuke'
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
    return Format(entry_point.name, tuple(getattr(write, "suffixes", ())), write)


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
