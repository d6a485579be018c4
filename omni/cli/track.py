"""Commands that track points in one video. `omni.pipeline.request` declares their options."""

from pathlib import Path
from typing import Annotated, Any

from omni.cli.signatures import Fields
from omni.command import loading_libraries
from omni.errors import OmniError
from omni.options import (
    Arg,
    ClusterOptions,
    OptionalOutput,
    Overwrite,
    RunFolder,
)
from omni.pipeline.request import OPTIONS, Request

__all__ = ["fit", "optimize", "preprocess", "track"]

VideoOrRun = Annotated[
    Path,
    Arg(
        metavar="VIDEO|RUN",
        help="Video file, folder of frames, or pattern such as shot.####.exr; or a run folder to "
        "continue with its saved options.",
    ),
]
NewRunFolder = Annotated[
    OptionalOutput, Arg(help="Run folder for all results (default: runs/FOLDER-NAME).")
]


def optimize(
    video: VideoOrRun,
    /,
    *,
    out: NewRunFolder = None,
    overwrite: Overwrite = False,
    cluster: ClusterOptions,
    **options: Annotated[Any, Fields(Request, OPTIONS["optimize"])],
) -> None:
    """Track points through a video with the full pipeline.

    Computes optical flow, fits a canonical volume to the video, and writes tracks.npz and
    overlay.mp4 to a run folder, which the other commands read. Tracks a grid of points by default;
    the overlay always shows a grid. Run the same command again to resume after an interruption.

    Given a VIDEO, it computes exactly what the options say, and reuses the stages that are up to
    date. Given a RUN, it continues with the saved options, and replaces those that you give.

    Args:
        engine: Compute the flow and fit the windows on this machine, on an existing Ray
            cluster, or as Slurm jobs (default: local).

    Examples:
        omni optimize clip.mp4
        omni optimize clip.mp4 -o runs/test --frames 0-49 --points 0,240,320
        omni optimize runs/test --dense
    """
    machines = cluster.to_remote_cluster()
    video = _check_video(video, out, options)
    with loading_libraries():
        from omni.pipeline import optimize as pipeline
        from omni.pipeline.outputs.track_loading import list_outdated_files
        from omni.pipeline.saved_request import read_request

    run = pipeline.optimize(video, out, overwrite=overwrite, cluster=machines, **options)
    saved = read_request(run.folder)
    if saved and saved.request.dense:
        print(f"dense tracks {run.paths.dense}")
        if saved.request.previews:
            print(f"dense video  {run.paths.dense_video}")
    print(f"tracks       {run.paths.tracks}")
    if saved and saved.request.previews:
        print(f"overlay      {run.paths.overlay}")
        print(f"field video  {run.paths.field_video}")
    if num_edits := len(run.edits.track_edits):
        # Without the video, the tracks of an earlier release stay as they are.
        is_kept = run.paths.tracks in list_outdated_files(run.folder)
        state = "not in tracks.npz: `omni export` applies them" if is_kept else "in the tracks"
        print(f"corrections  {num_edits}, {state}")
    print(f"report       {run.paths.report}")
    print(f"TensorBoard  omni board {run.folder}")


def track(
    video: VideoOrRun,
    /,
    *,
    out: NewRunFolder = None,
    overwrite: Overwrite = False,
    **options: Annotated[Any, Fields(Request, OPTIONS["track"])],
) -> None:
    """Track points faster, without fitting a motion field.

    Writes the tracks to chains.npz and a preview to overlay.mp4 in the run folder. Tracks a grid of
    points by default. A later `omni optimize RUN` reuses the optical flow and the long tracks.

    Examples:
        omni track clip.mp4
        omni track clip.mp4 --points 0,240,320 10,100,150
    """
    video = _check_video(video, out, options)
    with loading_libraries():
        from omni.pipeline import optimize as pipeline

    run = pipeline.track(video, out, overwrite=overwrite, **options)
    print(run.paths.unfitted_tracks)


def preprocess(
    video: VideoOrRun,
    /,
    *,
    out: NewRunFolder = None,
    overwrite: Overwrite = False,
    **options: Annotated[Any, Fields(Request, OPTIONS["preprocess"])],
) -> None:
    """Decode a video and compute its optical flow.

    This is the first stage of `omni optimize`. Continue with `omni fit` or `omni export`, either of
    which adds the long tracks to the run folder.

    Examples:
        omni preprocess clip.mp4 -o runs/clip
    """
    video = _check_video(video, out, options)
    with loading_libraries():
        from omni.pipeline.optimize import preprocess_video

    print(preprocess_video(video, out, overwrite=overwrite, **options).folder)


def fit(
    run: RunFolder,
    /,
    *,
    overwrite: Overwrite = False,
    cluster: ClusterOptions,
    **options: Annotated[Any, Fields(Request, OPTIONS["fit"])],
) -> None:
    """Fit the canonical volume of a preprocessed run.

    Continues the run with its saved options, as `omni optimize RUN` does, but stops after the fit.
    An interrupted fit resumes from its checkpoint.

    Args:
        run: Run folder created by `omni preprocess` or `omni track`.
        overrides: Override one setting, such as optim.steps=500. `omni config` lists them all.
        engine: Fit the windows of a long video on this machine, on an existing Ray
            cluster, or as Slurm jobs (default: local).

    Examples:
        omni fit runs/clip --set optim.steps=2000
    """
    from omni.pipeline.prechecks import check_request, require_run

    machines = cluster.to_remote_cluster()
    require_run(run)
    check_request(run, None, options)
    with loading_libraries():
        from omni.pipeline import optimize as pipeline

    pipeline.fit(run, overwrite=overwrite, cluster=machines, **options)


def _check_video(video: Path, out: Path | None, options: dict[str, Any]) -> Path:
    """Check a request, and return its video: a pattern such as `*.mp4` must match a single one."""
    from omni.io.video.media import expand_video_glob
    from omni.pipeline.prechecks import check_request

    matches = expand_video_glob(video)
    if len(matches) > 1:
        raise OmniError(f"{video} matches {len(matches)} videos: give one, or use `omni batch`")
    check_request(matches[0], out, options)
    return matches[0]
