"""Argument types that give an option the same meaning in every command."""

from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Any, Literal

from tyro.conf import UseAppendAction, arg

from omni.errors import OmniError, reject_options

if TYPE_CHECKING:
    import numpy as np

    from omni.batch.cluster import Cluster


def optional_arg(metavar: str, *aliases: str) -> Any:
    """Configure an argument whose empty default, such as None, is not shown in the help."""
    return arg(metavar=metavar, aliases=aliases, help_behavior_hint="")


def select_queries(queries: Path | None, points: tuple[str, ...]) -> "np.ndarray | Path | None":
    """Return the parsed `--points`, the `--queries` file, or None if neither is given.

    Raises:
        OmniError: Both options are given, or a point is malformed.
    """
    from omni.pipeline.queries import parse_points

    if queries and points:
        raise OmniError("--queries and --points cannot be combined: give one of them")
    return parse_points(points) if points else queries


def open_cluster(engine: "Engine", jobs: int | None, **options: Any) -> "Cluster | None":
    """Return the cluster that `--engine` and its options select, or None for this machine.

    Raises:
        OmniError: An option is invalid, or does not apply to the engine.
    """
    if engine is None or engine == "local":
        reject_options("--engine is neither ray nor slurm", jobs=jobs, **options)
        return None
    from omni.batch.cluster import Cluster

    return Cluster(engine, jobs or 0, **options)


Engine = Annotated[Literal["local", "ray", "slurm"] | None, optional_arg("local|ray|slurm")]
Address = Annotated[str | None, optional_arg("ADDRESS")]
GpuCount = Annotated[float | None, optional_arg("N")]
MemorySize = Annotated[str | None, optional_arg("SIZE")]
TimeLimit = Annotated[str | None, optional_arg("DURATION")]
Partition = Annotated[str | None, optional_arg("NAME")]
VideoPath = Annotated[Path, arg(metavar="VIDEO")]
RunFolder = Annotated[Path, arg(metavar="RUN")]
RunOrVideo = Annotated[Path, arg(metavar="RUN|VIDEO")]
TracksFile = Annotated[Path, arg(metavar="TRACKS")]
Host = Annotated[str, arg(metavar="ADDRESS")]
Device = Annotated[str | None, optional_arg("DEVICE")]
OptionalPath = Annotated[Path | None, optional_arg("PATH")]
OptionalOutput = Annotated[Path | None, optional_arg("PATH", "-o")]
OutputFile = Annotated[Path, arg(aliases=["-o"], metavar="FILE")]
ConfigSource = Annotated[str | None, optional_arg("NAME|FILE")]
Overrides = UseAppendAction[Annotated[list[str], arg(name="set", metavar="KEY=VALUE")]]
FrameRange = Annotated[str, optional_arg("FIRST-LAST")]
ColorSpace = Annotated[
    Literal["auto", "display", "linear"] | None, optional_arg("auto|display|linear")
]
FormatName = Annotated[str, optional_arg("NAME")]
FrameNumbers = Annotated[tuple[int, ...], optional_arg("N ...")]
OptionalInt = Annotated[int | None, optional_arg("N")]
Pixels = Annotated[float | None, optional_arg("PIXELS")]
Rate = Annotated[float | None, optional_arg("RATE")]
FrameSize = Annotated[tuple[int, int] | None, optional_arg("HEIGHT WIDTH")]
Points = Annotated[tuple[str, ...], optional_arg("T,Y,X ...")]
Objects = UseAppendAction[Annotated[list[str], arg(name="object", metavar="T,Y,X")]]
TrackerName = Annotated[str | None, optional_arg("NAME|MODULE:FUNCTION")]
AxisOrder = Annotated[
    Literal["ntxy", "ntyx", "tnxy", "tnyx"] | None, optional_arg("ntxy|ntyx|tnxy|tnyx")
]
Names = Annotated[tuple[str, ...], optional_arg("NAME ...")]
Duration = Annotated[str, optional_arg("DURATION")]
MotionReference = Annotated[str, optional_arg("camera|PATH|T,Y,X")]
Region = Annotated[str, optional_arg("X,Y,W,H")]
NameGroups = Annotated[tuple[str, ...], optional_arg("NAME,NAME ...")]

Times = Annotated[tuple[float, ...], optional_arg("T ...")]
MotionModel = Literal["translation", "similarity", "affine", "perspective", "warp"]
Codec = Annotated[
    Literal["h264", "hevc", "prores", "ffv1", "vp9"] | None,
    optional_arg("h264|hevc|prores|ffv1|vp9"),
]
StrainMeasure = Annotated[
    Literal["green-lagrange", "small"] | None, optional_arg("green-lagrange|small")
]
Coloring = Annotated[
    Literal["track", "sigma", "speed", "visibility"] | None,
    optional_arg("track|sigma|speed|visibility"),
]
_MAPS = "stmap|stmap_back|motion|smartvector|sigma|visibility"
MapKind = Annotated[
    Literal["stmap", "stmap_back", "motion", "smartvector", "sigma", "visibility"] | None,
    optional_arg(_MAPS),
]
