"""`Request`, the options that the command line, the Python functions and the run folder share.

This module imports no numerical library, because `omni --help` reads it.
"""

from collections.abc import Mapping
from dataclasses import dataclass, fields, replace
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Any, ClassVar, Literal, Self

from omni import options
from omni.errors import OmniError, reject_options
from omni.storage.layout import DENSE_OPTIONS, LAYOUT_OPTIONS

if TYPE_CHECKING:
    from omni.config import Config
    from omni.correspondences.imported.conversion import Matches
    from omni.correspondences.imported.external_tracker import TrackerFunction
    from omni.io.mask_arrays import MaskSource
    from omni.io.tracks.queries import Queries
    from omni.preprocess.objects.clicks import Objects

__all__ = [
    "DATA_OPTIONS",
    "OPTIONS",
    "Command",
    "Request",
    "format_option",
    "parse_key",
]

Command = Literal["preprocess", "track", "fit", "optimize"]

DATA_OPTIONS = "frames", "region", "colorspace"
"""Options that stand for the setting of the same name in the section `data`."""

_EXCLUDED_OPTIONS = {
    "masks": ("objects",),
    "objects": ("masks",),
    "queries": ("points",),
    "points": ("queries",),
    "matches": ("tracker",),
    "tracker": ("matches", *LAYOUT_OPTIONS),
}
"""For each option that has an alternative, the options that cannot be combined with it."""


@dataclass(frozen=True, kw_only=True)
class Request:
    """The inputs, settings and outputs of a run. Each attribute is an option of `omni optimize`.

    They are also the keywords of `omni.optimize`, where some accept values in memory:

    - `config` takes a `Config`.
    - `masks` takes labels (T, H, W), (H, W) of the first frame, or (H, W) by frame index.
    - `objects` takes tuples of numbers, and `queries` an array (N, 3).
    - `matches` takes `Tracks`.
    - `tracker` takes a function `tracker(video, queries) -> (tracks, visible)`. It receives
      (T, H, W, 3) uint8 RGB frames and (N, 3) queries (t, y, x) in their pixels, and returns
      positions (N, T, 2) as (x, y) and their visibility (N, T). It is called whenever it is given,
      unless it has an unchanged attribute `cache_key`.

    Attributes:
        frames: Frames to process, such as 1001-1096, or 1001-1096x2 for every second one. Image
            sequences use the numbers in their file names; videos start at 0 (default: `all`).
        region: Process only this rectangle, in pixels. Results still use full-frame coordinates
            (default: `all`).
        colorspace: Encoding of input with more than 8 bits. Linear input is converted to display
            values before tracking, and HLG or PQ video is tone-mapped (default: auto).
        masks: Object masks that keep tracks on their objects: a folder, a video or one image
            (default: automatic objects). A single image belongs to the frame numbered in its file
            name, or to the first processed frame if the name has no number.
        previews: Write the preview videos and TensorBoard's animation of the tracks
            (default). `omni visualize` can also write them later.
        tracker: Correct the tracks and supervise the fit with a trained point tracker: bootstapir
            (recommended), tapir or cotracker3 (non-commercial), which are downloaded on first use;
            a Python function of video and queries; or an entry point of omni.trackers.
        matches: Do the same with a file (.npz) of another tracker's tracks.
        matches_size: Size of the frames that the positions of --matches refer to, or 1 1 if they
            are normalized (default: the size in the file, or else the video's).
        matches_order: Order of the file's axes of points (n) and frames (t), and of its
            coordinates (default: ntxy).
        matches_frames: Source frames that the file covers, such as 0-49 or 0-98x2 (default: the
            frame numbers in the file, or else the processed frames).
        dense: Also write the track of every pixel of the first frame to dense.npz in the run
            folder, and show them in dense.mp4. `omni export --dense` has more options.
        frame: With --dense, the frame numbers whose pixels are tracked (default: the first frame).
        every: With --dense, track the pixels of every Nth processed frame, starting at --frame.
        grid: With --dense, track only every Nth pixel of each row and column.
        label: With --dense, track only the pixels of the object with this label, such as 1 for
            binary --masks or the first --object.
        all_arrays: With --dense, also write the probabilities and error ellipses, and sigma in
            single precision: 30 bytes per position instead of 12.
        compress: With --dense, round the positions to 1/64 px and sigma to within 7 percent, and
            compress the .npz file to under a half. numpy.load still reads it.
    """

    headings: ClassVar[Mapping[str, tuple[str, ...]]] = {
        "matches": ("tracker", "matches", *LAYOUT_OPTIONS),
        "dense": ("dense", *DENSE_OPTIONS),
    }

    # A quoted type is the one in Python, and is followed by the one on the command line.
    config: Annotated["Config | str | None", options.ConfigSource] = None
    overrides: options.Overrides = ()
    frames: options.FrameRange = ""
    region: options.Region = ""
    colorspace: Literal["auto", "display", "linear"] | None = None
    masks: Annotated["MaskSource", Path | None] = None
    objects: Annotated["Objects", options.Objects] = ()
    queries: Annotated["Queries", options.QueriesFile] = None
    points: options.Points = ()
    previews: bool = True
    dense: bool = False
    frame: options.FrameNumbers = ()
    every: int | None = None
    grid: int | None = None
    label: int | None = None
    all_arrays: bool = False
    compress: bool = False
    tracker: Annotated["TrackerFunction | str | None", options.TrackerName] = None
    matches: Annotated["Matches", Path | None] = None
    matches_size: options.FrameSize = None
    matches_order: Literal["ntxy", "ntyx", "tnxy", "tnyx"] | None = None
    matches_frames: options.FrameRange = ""

    @property
    def given(self) -> dict[str, Any]:
        """The options that differ from their defaults."""
        given = {}
        for field in fields(self):
            value = getattr(self, field.name)
            # The types come first, because an array cannot be compared.
            if type(value) is not type(field.default) or value != field.default:
                given[field.name] = value
        return given

    @property
    def settings(self) -> list[str]:
        """The overrides, followed by those that `frames`, `region` and `colorspace` stand for."""
        settings = list(self.overrides)
        for name in DATA_OPTIONS:
            if value := getattr(self, name):
                settings.append(f"data.{name}={'' if value == 'all' else value}")
        return settings

    @property
    def imports_tracks(self) -> bool:
        """Whether another tracker's tracks are used."""
        return self.matches is not None or self.tracker is not None

    def select(self, names: tuple[str, ...]) -> dict[str, Any]:
        """Return the values of some options by name."""
        return {name: getattr(self, name) for name in names}

    def update(self, changes: Mapping[str, Any]) -> Self:
        """Return a request in which each of some options replaces itself and its alternative.

        Overrides are replaced key by key.

        Examples:
            >>> saved = Request(overrides=("seed=1", "threads=2"), points=("0,5,5",))
            >>> saved.update({"overrides": ("seed=3",), "queries": "points.csv"}).given
            {'overrides': ('threads=2', 'seed=3'), 'queries': 'points.csv'}
        """
        new = Request(**changes)
        keys = set(map(parse_key, new.settings))
        dropped = [other for name in changes for other in _EXCLUDED_OPTIONS.get(name, ())]
        dropped += [name for name in DATA_OPTIONS if f"data.{name}" in keys]
        if changes.get("dense") is False:
            dropped += DENSE_OPTIONS
        values = {**Request().select(tuple(dropped)), **changes}
        kept = [text for text in self.overrides if parse_key(text) not in keys]
        values["overrides"] = (*kept, *new.overrides)
        return replace(self, **values)

    def check(self) -> None:
        """Raise `OmniError` if options contradict each other, or one of them has no effect."""
        if self.matches is None:
            reject_options("no tracks are given with --matches", **self.select(LAYOUT_OPTIONS))
        if not self.dense:
            reject_options("--dense is not given", **self.select(DENSE_OPTIONS))
        given = self.given
        keys = set(map(parse_key, self.overrides))
        for name, (other, *_) in _EXCLUDED_OPTIONS.items():
            if name in given and other in given:
                raise OmniError(
                    f"{format_option(name)} and {format_option(other)} cannot be combined: give "
                    "one of them"
                )
        for name in DATA_OPTIONS:
            if name in given and f"data.{name}" in keys:
                raise OmniError(f"--set data.{name} is also given: leave out --{name}")


_ALL_OPTIONS = tuple(field.name for field in fields(Request))

OPTIONS: dict[Command, tuple[str, ...]] = {
    "optimize": _ALL_OPTIONS,
    "track": tuple(name for name in _ALL_OPTIONS if name not in ("dense", *DENSE_OPTIONS)),
    "preprocess": ("config", "overrides", *DATA_OPTIONS, "masks", "objects"),
    "fit": ("config", "overrides"),
}
"""The options that each command takes. It leaves the others in the saved request as they are."""


def format_option(name: str) -> str:
    """Return the flag of an attribute of `Request`, such as `--matches-size`."""
    irregular = {"overrides": "set", "objects": "object", "previews": "no-previews"}
    return "--" + irregular.get(name, name).replace("_", "-")


def parse_key(override: str) -> str:
    """Return the key of an override `section.key=value`."""
    return override.partition("=")[0].strip()
