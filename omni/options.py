"""Options that several commands share, each defined once with its help.

A command is a function whose parameters are its options. To take a shared option, annotate a
parameter with one of these types. A parameter that is annotated with a dataclass stands for all of
its fields, which the `Attributes:` section of the dataclass describes. The `Args:` section of the
command's docstring describes its own options, and replaces the help of a shared one. `--help`
shows the fields of a dataclass apart if it has the class variable `heading`. A parameter of the
type `PythonOnly[...]` has no option.
"""

from dataclasses import dataclass, replace
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Any, ClassVar, Literal, NamedTuple, TypeVar

from omni.errors import OmniError, reject_options

if TYPE_CHECKING:
    import numpy as np

    from omni.cluster.api import Cluster


class Arg(NamedTuple):
    """Annotates a parameter with its form on the command line. The outermost takes precedence.

    Attributes:
        name: Name of the option, if it is not that of the parameter.
        aliases: Short forms, such as `-o`.
        metavar: Placeholder for the value.
        help: Description, unless the command's docstring has one.
        repeatable: Whether each occurrence adds one value to a tuple, as with `--set`.
        hidden: Whether the command line lacks the option.
    """

    name: str = ""
    aliases: tuple[str, ...] = ()
    metavar: str = ""
    help: str = ""
    repeatable: bool = False
    hidden: bool = False


_Value = TypeVar("_Value")

PythonOnly = Annotated[_Value, Arg(hidden=True)]
Repeated = Annotated[tuple[str, ...], Arg(repeatable=True)]

MapKind = Literal["stmap", "stmap_back", "motion", "smartvector", "sigma", "visibility"]
"""The per-pixel maps that can be exported."""

PRESETS_HELP = (
    "Presets: default (for a GPU), cpu (lower resolution), draft (fastest, less accurate), "
    "omnimotion (exhaustive RAFT flow and networks, closest to Wang et al., 2023; for a GPU), "
    "omnimotion-cpu (its flow with RAFT-small, and grids)."
)
"""Description of the presets in the help of `--config`."""

# Options that mean the same in every command.
Overwrite = Annotated[
    bool,
    Arg(
        help="Discard results that were made with an option that is now left out. Go on without "
        "the manual corrections if the video has changed. Replace results by worse ones if the "
        "video or a network is unavailable. Stages that are up to date are still reused."
    ),
]
RunFolder = Annotated[
    Path, Arg(metavar="RUN", help="Run folder created by `omni optimize` or `omni track`.")
]
MovedVideo = Annotated[Path | None, Arg(help="Path of the run's source video, if it has moved.")]
Device = Annotated[
    str | None,
    Arg(
        metavar="DEVICE",
        help="Compute device: auto, cpu, cuda, cuda:N or mps (default: the run's setting).",
    ),
]
ConfigSource = Annotated[
    str | None,
    Arg(
        metavar="NAME|FILE",
        help=f"Preset or YAML file (default: a preset that suits the device). {PRESETS_HELP}",
    ),
]
Overrides = Annotated[
    Repeated,
    Arg(
        name="set",
        metavar="KEY=VALUE",
        help="Override one setting, such as data.resolution=384. `omni config` lists them all.",
    ),
]
Objects = Annotated[
    Repeated,
    Arg(
        name="object",
        metavar="T,Y,X",
        help="Select an object instead of giving --masks: a point T,Y,X on it or a box "
        "T,Y0,X0,Y1,X1 around it, as frame index (0 is the first processed frame) and pixels. "
        "Repeat the option for more objects, which get the labels 1, 2, and so on.",
    ),
]
QueriesFile = Annotated[
    Path | None,
    Arg(
        help="File of points to track: a CSV table with the columns t, y, x and optionally name, "
        "or an .npz file with the array query_points."
    ),
]
Points = Annotated[
    tuple[str, ...],
    Arg(
        metavar="T,Y,X ...",
        help="Points to track, each as frame index (0 is the first processed frame), y and x in "
        "pixels.",
    ),
]

# Options that have the same form in every command, which describes them itself.
OutputFile = Annotated[Path, Arg(aliases=("-o",), metavar="FILE")]
OptionalOutput = Annotated[Path | None, Arg(aliases=("-o",))]
TracksFile = Annotated[Path, Arg(metavar="TRACKS")]
FrameRange = Annotated[str, Arg(metavar="FIRST-LAST")]
FrameNumbers = Annotated[tuple[int, ...], Arg(metavar="N ...")]
FrameSize = Annotated[tuple[int, int] | None, Arg(metavar="HEIGHT WIDTH")]
Region = Annotated[str, Arg(metavar="X,Y,W,H")]
Names = Annotated[tuple[str, ...], Arg(metavar="NAME ...")]
TrackerName = Annotated[str | None, Arg(metavar="NAME|MODULE:FUNCTION")]
Rate = Annotated[float | None, Arg(metavar="RATE")]


@dataclass(frozen=True)
class QueryOptions:
    """The points to track."""

    queries: QueriesFile = None
    points: Points = ()

    def select(self) -> np.ndarray | Path | None:
        """Return the parsed `--points`, the `--queries` file, or None if neither is given.

        Raises:
            OmniError: Both options are given, or a point is malformed.
        """
        from omni.geometry.queries import parse_points

        if self.queries is not None and self.points:
            raise OmniError("--queries and --points cannot be combined: give one of them")
        return parse_points(self.points) if self.points else self.queries


@dataclass(frozen=True)
class ClusterOptions:
    """Where jobs run, and the resources of each.

    Attributes:
        engine: Run on this machine, on an existing Ray cluster, or as Slurm jobs (default: local).
        jobs: Number of cluster jobs at once (default: as many as fit on Ray, 8 on Slurm).
        address: Address of the Ray cluster (default: detected).
        gpus_per_job: GPUs per cluster job (default: 1 with device=cuda or if the Ray cluster has
            GPUs, otherwise 0).
        cpus_per_job: CPU cores per job (default: 4 on Slurm, otherwise divided evenly).
        memory_per_job: Memory per cluster job, such as 16G (default: set by the cluster).
        time: Time limit per Slurm job, such as 90m or 12:00:00. A job that reaches it is requeued
            and resumes (default: 4h).
        partition: Slurm partition (default: set by the cluster).
    """

    heading: ClassVar[str] = "cluster"

    engine: Literal["local", "ray", "slurm"] | None = None
    jobs: int | None = None
    address: Annotated[str | None, Arg(metavar="ADDRESS")] = None
    gpus_per_job: Annotated[float | None, Arg(metavar="N")] = None
    cpus_per_job: int | None = None
    memory_per_job: Annotated[str | None, Arg(metavar="SIZE")] = None
    time: Annotated[str | None, Arg(metavar="DURATION")] = None
    partition: Annotated[str | None, Arg(metavar="NAME")] = None

    def to_cluster(self) -> Cluster:
        """Return the cluster that the options describe.

        Raises:
            OmniError: An option is invalid, or does not apply to the engine.
        """
        from omni.cluster.api import Cluster

        return Cluster(**vars(replace(self, engine=self.engine or "local", jobs=self.jobs or 0)))

    def to_remote_cluster(self) -> Cluster | None:
        """Like `to_cluster`, but return None for this machine, whose cores a video uses anyway."""
        if self.engine in ("ray", "slurm"):
            return self.to_cluster()
        reject_options("--engine is neither ray nor slurm", **vars(self) | {"engine": None})
        return None


@dataclass(frozen=True)
class FormatOptions:
    """How tracks are written to a file.

    Attributes:
        format: Output format, for formats without an extension of their own: cornerpin (.nk, a Nuke
            CornerPin2D node from four tracks), aftereffects (.txt, keyframes to paste into After
            Effects), deeplabcut (.csv, DeepLabCut predictions), cotracker (.npz, CoTracker's array
            layout), mosca (.npz, MoSca's layout) or shape_of_motion (a folder with a file for each
            pair of frames).
        names: Track names, one per track.
        first_frame: Renumber the frames so that the source video starts at this number.
        fps: Frame rate to record in the output (default: the video's).
        images: Folder of the video's frames, for programs such as COLMAP that identify frames by
            file name.
        max_sigma: Mark a position as not visible if its uncertainty, sigma, exceeds this many
            pixels.
        min_confidence: Likewise if it is right with a lower probability than this.
        visible_only: Omit the rows of positions that are not visible from .csv and .parquet files,
            or mark them as unknown in the .flo files of `omni export`.
    """

    format: Annotated[str, Arg(metavar="NAME")] = ""
    names: Names = ()
    first_frame: int | None = None
    fps: Rate = None
    images: Path | None = None
    max_sigma: Annotated[float | None, Arg(metavar="PIXELS")] = None
    min_confidence: Annotated[float | None, Arg(metavar="PROBABILITY")] = None
    visible_only: bool = False

    def to_arguments(self) -> dict[str, Any]:
        """Return the keyword arguments of `Tracks.save`."""
        return vars(self) | {"names": self.names or None}
