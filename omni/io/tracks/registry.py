"""The table of formats, and writing a file of any of them so that no half one is ever seen."""

import os
import re
from collections.abc import Callable, Sequence
from dataclasses import dataclass, replace
from importlib import import_module
from importlib.metadata import EntryPoint, entry_points
from pathlib import Path
from typing import Any

import numpy as np

from omni.core.timeline import Timeline
from omni.core.tracks import TrackData
from omni.errors import OmniError, reject_options
from omni.runtime.arguments import validate_arguments
from omni.runtime.files import atomic_path, make_folder, make_write_error, read_json, reject_folder

__all__ = ["FORMATS", "check_replaceable", "find_format", "save_tracks", "default_track_names"]

Write = Callable[[TrackData, Sequence[str], Path], None]

ENTRY_POINTS = "omni.tracks"
"""Group in which installed packages offer formats: a name, and a function `write(tracks, names,
path)` whose attribute `suffixes` lists extensions, if it has any."""

_STRAY = re.compile("[\udc80-\udcff]")

_UNSUPPORTED_OPTIONS = {
    "npz": ("names",),
    "nuke": ("images",),
    "cornerpin": ("names", "images", "max_sigma"),
    "equalizer": ("fps", "images"),
    "aftereffects": ("names", "images"),
    "blender": ("images",),
    "colmap": ("names", "fps"),
    "deeplabcut": ("fps", "images"),
    "deeplabcut_h5": ("fps", "images"),
    "tapvid": ("names", "first_frame", "fps", "images"),
    "cotracker": ("names", "first_frame", "images"),
    "rerun": ("images",),
    "usd": ("images",),
}
"""Options of `save_tracks` that each format has no place for."""


@dataclass(frozen=True)
class Format:
    """How tracks are written for a program.

    Attributes:
        name: for `--format`.
        suffixes: extensions that choose it; the first format that has one wins.
        opens: programs that read it.
        function: that writes it, of another package; ours lie in the module of that name.
        extra: what has to be installed for it, as pip takes it; empty where nothing.
        one_row_each: positions have rows of their own, so that hidden ones can be left out.
        first: what the program calls the footage's first frame; None: what the footage does.
        decoded: it counts frames as they decode, so that lost ones leave no gap.
    """

    name: str
    suffixes: tuple[str, ...]
    opens: str
    function: Write | None = None
    extra: str = ""
    one_row_each: bool = False
    first: int | None = None
    decoded: bool = False

    def supports(self, option: str) -> bool:
        """Check whether an option of `save_tracks` affects files of this format."""
        if option == "visible_only":
            return self.one_row_each
        return option not in _UNSUPPORTED_OPTIONS.get(self.name, ())

    @validate_arguments
    def check_options(
        self, fps: float | None = None, max_sigma: float | None = None, **others: Any
    ) -> None:
        """Raise `OmniError` if an option of `save_tracks` is out of range or unsupported."""
        if fps is not None and not 0 < fps < 1e6:
            raise OmniError(f"invalid --fps {fps:g}: give a positive frame rate")
        if max_sigma is not None and max_sigma <= 0:
            raise OmniError(f"--max-sigma {max_sigma:g} hides every position: give more than 0 px")
        options = {"fps": fps, "max_sigma": max_sigma, **others}
        unsupported = {name: value for name, value in options.items() if not self.supports(name)}
        reject_options(f"not supported by the {self.name} format", **unsupported)

    def writer(self) -> Write:
        """The function that writes it.

        Raises:
            OmniError: a library is missing.
        """
        if self.function:
            return self.function
        try:
            write: Write = import_module(f"omni.io.tracks.{self.name}").write
        except ImportError as error:
            raise OmniError(
                f"the format {self.name} needs {error.name}: "
                f'pip install "omni-motion[{self.extra}]"'
            ) from None
        return write


FORMATS = (
    Format("npz", (".npz",), "numpy, omni"),
    Format("csv", (".csv",), "pandas, napari, R, any spreadsheet", one_row_each=True),
    Format("parquet", (".parquet",), "pandas, polars, DuckDB", extra="science", one_row_each=True),
    Format("nuke", (".nk",), "Nuke: Tracker4"),
    Format("cornerpin", (), "Nuke: CornerPin2D, of four tracks"),
    Format("equalizer", (".txt",), "3DEqualizer, Syntheyes, PFTrack", first=1),
    Format("aftereffects", (), "After Effects: keyframe data to paste", first=0),
    Format("blender", (".py",), "Blender: run it in the text editor", first=1),
    Format("colmap", (".db",), "COLMAP, GLOMAP, pycolmap"),
    Format("deeplabcut", (), "DeepLabCut, and its CSV's readers", first=0, decoded=True),
    Format("deeplabcut_h5", (".h5",), "DeepLabCut, napari", extra="science", first=0, decoded=True),
    Format("tapvid", (".pkl",), "TAP-Vid's evaluation"),
    Format("cotracker", (), "what reads CoTracker's arrays"),
    Format("rerun", (".rrd",), "rerun", extra="vfx"),
    Format("usd", (".usdc", ".usda"), "Houdini, Maya, usdview", extra="vfx"),
    Format("zarr", (".zarr",), "xarray, dask, napari", extra="science"),
)
"""Every format of ours; where several share an extension, `--format` names the others.

Frames are counted as in tracksperanto's import/equalizer4.rb, in what After Effects copies itself,
by the default of bpy.types.MovieClip.frame_start, and in deeplabcut.utils.auxfun_videos.
"""


def find_format(path: Path, name: str = "") -> Format:
    """The format of a file, by its name or its extension.

    Other packages are imported only where no format of ours fits.

    Raises:
        OmniError: there is none, or the package that offers it cannot be imported.

    >>> chosen_format(Path("tracks.nk")).opens
    'Nuke: Tracker4'
    """
    suffix = path.suffix.lower()
    for one in FORMATS:
        if one.name == name or (not name and suffix in one.suffixes):
            return one
    offered = entry_points(group=ENTRY_POINTS)
    if name in offered.names:
        return _offered(offered[name])
    if name:
        names = ", ".join([*(one.name for one in FORMATS), *sorted(offered.names)])
        raise OmniError(f"there is no format {name!r}: choose one of {names}")
    known = [one for ours in FORMATS for one in ours.suffixes]
    advice = ": name one, or give --format"
    for point in offered:
        try:
            one = _offered(point)
        except OmniError as error:  # the extension may be that of another package
            advice = f", and {error}"
            continue
        if suffix in one.suffixes:
            return one
        known += one.suffixes
    raise OmniError(f"{path} has no extension of a known format ({' '.join(known)}){advice}")


def _offered(point: EntryPoint) -> Format:
    """The format that an installed package offers under ENTRY_POINTS."""
    try:
        write: Write = point.load()
    except Exception as error:  # whatever another package raises
        raise OmniError(
            f"the format {point.name} ({point.value}) could not be loaded "
            f"({type(error).__name__}: {error}): repair its package, or choose another format"
        ) from error
    return Format(point.name, tuple(getattr(write, "suffixes", ())), point.value, write)


def check_replaceable(path: Path, format: str = "") -> None:
    """Check that saving tracks at a path deletes nothing but an earlier export.

    Raises:
        OmniError: The path is a folder, other than a Zarr store that holds only what omni wrote.
    """
    if (format or path.suffix.lower()[1:]) != "zarr":
        return reject_folder(path)
    try:
        arrays = "|".join(
            map(re.escape, read_json(path / "zarr.json")["attributes"]["omni_arrays"])
        )
    except (KeyError, TypeError):
        arrays = ""
    exported = re.compile(rf"zarr\.json|({arrays})(/zarr\.json|/c(/\d+)*)?")
    for file in path.rglob("*"):
        name = file.relative_to(path).as_posix()
        if file.name != ".DS_Store" and not (arrays and exported.fullmatch(name)):
            raise OmniError(
                f"replacing {path} would delete {name}, which omni did not write: move it, or "
                "choose another output with -o"
            )


def default_track_names(tracks: TrackData) -> list[str]:
    """Names of tracks that were given none."""
    digits = len(str(max(0, len(tracks.tracks) - 1)))
    return [f"track_{index:0{digits}d}" for index in range(len(tracks.tracks))]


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
) -> None:
    """Write tracks for another program; a file that is there is replaced when the new one is whole.

    Args:
        tracks: to write.
        path: its extension chooses the format.
        format: name of the format, where the extension does not tell.
        names: of the N tracks; default `track_0`, ...
        first_frame: number of the footage's first frame; default: its own, or 0 or 1 where the
            program counts so.
        fps: frame numbers per second; default: as the footage says.
        images: folder of the footage's frames as pictures, whose names the file then uses.
        max_sigma: pixels; positions less certain are hidden.
        visible_only: leave hidden positions out of tables, where they have rows of their own
            (`.csv`, `.parquet`).

    Raises:
        OmniError: The format is unknown, lacks its library, or does not support an option or the
            times; the number of names is wrong; or the file is protected or cannot be written.
    """
    path = Path(path)
    if tracks.output_guard is not None:
        tracks.output_guard(path)
    chosen = find_format(path, format)
    chosen.check_options(
        fps,
        max_sigma,
        names=names,
        first_frame=first_frame,
        images=images,
        visible_only=visible_only,
    )
    write, names = chosen.writer(), default_track_names(tracks) if names is None else list(names)
    if len(names) != len(tracks.tracks):
        raise OmniError(f"there are {len(names)} names for {len(tracks.tracks)} tracks")
    if max_sigma is not None:
        if tracks.sigma.size and np.isnan(tracks.sigma).all():
            reject_options("these tracks have no uncertainty", max_sigma=max_sigma)
        tracks = replace(tracks, visible=tracks.visible & ~(tracks.sigma > max_sigma))
    if visible_only:
        shown = tracks.visible[..., None]
        tracks = replace(tracks, tracks=np.where(shown, tracks.tracks, np.float32(np.nan)))
    timeline = tracks.timeline if images is None else _with_names(tracks, Path(images))
    timeline = timeline if fps is None else timeline.with_rate(fps)
    if chosen.decoded:
        timeline = replace(timeline, numbers=timeline.positions, first=0)
    first = chosen.first if first_frame is None else first_frame
    timeline = timeline if first is None else timeline.renumber(first)
    texts = (_readable(np.asarray(text, str)) for text in (timeline.names, names))
    files, names = next(texts), next(texts).tolist()
    tracks = replace(tracks, timeline=replace(timeline, names=files))
    check_replaceable(path, format)
    make_folder(path.parent)
    try:
        with atomic_path(path) as temporary:
            write(tracks, names, temporary)
    except OSError as error:
        raise make_write_error(path, error) from None


def _readable(names: np.ndarray) -> np.ndarray:
    """Names whose bytes are no UTF-8, which no file could hold, as Latin-1."""
    return np.array(
        [os.fsencode(name).decode("latin-1") if _STRAY.search(name) else name for name in names],
        str,
    )


def _with_names(tracks: TrackData, folder: Path) -> Timeline:
    """The timeline with the names of a folder's pictures, one for each frame of the footage."""
    from omni.io.images.reading import list_images, read_image_size
    from omni.io.video.source import check_size

    files, timeline = list_images(folder), tracks.timeline
    check_size(f"{files[0]}", read_image_size(files[0]), tracks.size)
    # FFmpeg repeats a picture where the recording has lost a frame, other programs do not.
    is_counted = len(files) == timeline.positions.max() + 1
    places = timeline.positions if is_counted else timeline.numbers - timeline.first
    if places.max() >= len(files):
        raise OmniError(
            f"{folder} holds {len(files)} pictures, but the tracks reach frame "
            f"{timeline.numbers.max():g}: give a folder with all frames"
        )
    return replace(timeline, names=np.array([files[round(place)].name for place in places]))
