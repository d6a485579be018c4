"""Commands that track points in one video."""

from dataclasses import dataclass
from pathlib import Path
from typing import Annotated, ClassVar, Literal

from tyro.conf import arg

from omni.errors import OmniError, reject_options
from omni.options import (
    ClusterOptions,
    ConfigSource,
    FrameNumbers,
    FrameRange,
    FrameSize,
    NoPreviews,
    OptionalOutput,
    Overrides,
    QueryOptions,
    RunFolder,
    RunOptions,
    VideoPath,
)
from omni.runtime.memory import pause_garbage_collection

__all__ = ["fit", "optimize", "preprocess", "track"]

NewRunFolder = Annotated[
    OptionalOutput, arg(help="Run folder for all results (default: runs/VIDEO_NAME).")
]


@dataclass(frozen=True)
class MatchesOptions:
    """Another tracker's tracks to fit. The fields are arguments of `omni.optimize`.

    Attributes:
        matches: Supervise the fit with a file (.npz) of another tracker's tracks (default: the
            imported tracks that the run already has). `none` drops them.
        matches_size: Size of the frames that the positions of --matches refer to, or 1 1 if they
            are normalized (default: the size in the file, or else the video's).
        matches_order: Order of the file's axes of points (n) and frames (t), and of its
            coordinates (default: ntxy).
        matches_frames: Source frames that the file covers, such as 0-49 or 0-98x2 (default: the
            frame numbers in the file, or else the processed frames).
    """

    heading: ClassVar[str] = "matches"

    matches: Path | None = None
    matches_size: FrameSize = None
    matches_order: Literal["ntxy", "ntyx", "tnxy", "tnyx"] | None = None
    matches_frames: FrameRange = ""


@dataclass(frozen=True)
class DenseOptions:
    """The tracks of every pixel.

    Attributes:
        dense: Also write the track of every pixel of the first frame to dense.npz in the run
            folder. `omni export --dense` has more options.
        frame: With --dense, the frame numbers whose pixels are tracked (default: the first frame).
        every: With --dense, track the pixels of every Nth processed frame, starting at --frame.
        grid: With --dense, track only every Nth pixel of each row and column.
        label: With --dense, track only the pixels of the object with this label, such as 1 for
            binary --masks or the first --object.
        all_arrays: With --dense, also write the probabilities and error ellipses, and sigma in
            single precision: 29 bytes per position instead of 11.
    """

    heading: ClassVar[str] = "dense"

    dense: bool = False
    frame: FrameNumbers = ()
    every: int | None = None
    grid: int | None = None
    label: int | None = None
    all_arrays: bool = False


def optimize(
    video: VideoPath,
    /,
    *,
    out: NewRunFolder = None,
    inputs: RunOptions,
    queries: QueryOptions,
    tracker: Annotated[str | None, arg(metavar="NAME|MODULE:FUNCTION")] = None,
    no_previews: NoPreviews = False,
    matches: MatchesOptions,
    dense: DenseOptions,
    cluster: ClusterOptions,
) -> None:
    """Track points through a video with the full pipeline.

    Computes optical flow, fits a canonical volume to the video, and writes tracks.npz and
    overlay.mp4 to a run folder, which the other commands read. Tracks a grid of points by default;
    the overlay always shows a grid. Run the same command again to resume after an interruption.

    A run remembers its options, except those of the cluster, until you replace them or --reset
    them. The defaults below are those of a new run.

    Args:
        tracker: Supervise the fit with a trained point tracker: bootstapir (recommended), tapir or
            cotracker3 (non-commercial), which are downloaded on first use; a Python function of
            video and queries; or an entry point of omni.trackers. The run keeps the result.
        engine: Compute the flow and fit the windows on this machine, on an existing Ray
            cluster, or as Slurm jobs (default: local).

    Examples:
        omni optimize clip.mp4
        omni optimize clip.mp4 --dense
        omni optimize clip.mp4 -o runs/test --frames 0-49 --points 0,240,320
    """
    with pause_garbage_collection():
        from omni.pipeline import optimize as stages
        from omni.pipeline.outputs.track_files import DENSE_NAME, warn_if_outdated
        from omni.storage.options import DensePixels, SavedOptions

    machines = cluster.to_remote_cluster()
    video = _resolve_video(video)
    arguments = inputs.to_arguments()
    pixels = DensePixels(list(dense.frame), dense.every, dense.grid, dense.label, dense.all_arrays)
    if not dense.dense:
        reject_options("--dense is not given in this command", **vars(dense))
    run = stages.optimize(
        video,
        run=out,
        **arguments,
        **vars(matches),
        tracker=tracker,
        queries=queries.select(),
        previews=False if no_previews else None,
        cluster=machines,
        dense=dense.dense and pixels,
    )
    warn_if_outdated(run)
    if (saved := SavedOptions.read(run.folder)).dense:
        print(f"dense tracks {run.folder / DENSE_NAME}")
    print(f"tracks       {run.paths.tracks}")
    if saved.previews:
        print(f"overlay      {run.paths.overlay}")
    if num_edits := len(run.edits.active):
        print(f"corrections  {num_edits}, not included in tracks.npz: `omni export` applies them")
    print(f"report       {run.paths.report}")
    print(f"TensorBoard  omni board {run.folder}")


def track(
    video: VideoPath,
    /,
    *,
    out: NewRunFolder = None,
    inputs: RunOptions,
    queries: QueryOptions,
    no_previews: NoPreviews = False,
) -> None:
    """Track points faster by chaining optical flow, without fitting.

    Writes the tracks to chains.npz and a preview to overlay.mp4 in the run folder. Tracks a grid of
    points by default. A later `omni optimize` reuses the optical flow.

    Examples:
        omni track clip.mp4
        omni track clip.mp4 --points 0,240,320 10,100,150
    """
    with pause_garbage_collection():
        from omni.pipeline import optimize as stages
        from omni.pipeline.outputs.track_files import warn_if_outdated

    run = stages.track(
        _resolve_video(video),
        run=out,
        **inputs.to_arguments(),
        queries=queries.select(),
        previews=False if no_previews else None,
    )
    warn_if_outdated(run)
    print(run.paths.chains)


def preprocess(
    video: VideoPath,
    /,
    out: Annotated[Path, arg(aliases=["-o"], metavar="PATH")],
    inputs: RunOptions,
) -> None:
    """Decode a video and compute its optical flow.

    This is the first stage of `omni optimize`. Continue with `omni fit` or `omni export`.

    Args:
        out: Run folder to create or resume.

    Examples:
        omni preprocess clip.mp4 -o runs/clip
    """
    from omni.pipeline.optimize import preprocess_video
    from omni.pipeline.outputs.track_files import warn_if_outdated

    run = preprocess_video(_resolve_video(video), run=out, **inputs.to_arguments())
    warn_if_outdated(run)


def fit(
    run: RunFolder,
    /,
    *,
    config: ConfigSource = None,
    overrides: Overrides = (),
    cluster: ClusterOptions,
) -> None:
    """Fit the canonical volume of a preprocessed run.

    Runs the stages of `omni optimize` that follow `omni preprocess`: the long tracks, then the fit.
    An interrupted fit resumes from its checkpoint.

    Args:
        run: Run folder created by `omni preprocess` or `omni track`.
        overrides: Override one setting, such as optim.steps=500. `omni config` lists them all.
        engine: Fit the windows of a long video on this machine, on an existing Ray
            cluster, or as Slurm jobs (default: local).

    Examples:
        omni fit runs/clip --set optim.steps=2000
    """
    from omni.pipeline import optimize as stages
    from omni.pipeline.outputs.track_files import warn_if_outdated

    machines = cluster.to_remote_cluster()
    warn_if_outdated(stages.fit(run, config=config, overrides=overrides, cluster=machines))


def _resolve_video(video: Path) -> Path:
    """Expand a pattern such as `*.mp4`, which must match a single video."""
    from omni.io.video.media import expand_video_glob

    matches = expand_video_glob(video)
    if len(matches) > 1:
        raise OmniError(f"{video} matches {len(matches)} videos: give one, or use `omni batch`")
    return matches[0]
