"""The command that processes many videos."""

import sys
from pathlib import Path
from typing import Annotated, Any, Literal

from omni.cli.signatures import Fields
from omni.command import loading_libraries
from omni.errors import OmniError, reject_options
from omni.options import (
    Arg,
    ClusterOptions,
    OptionalOutput,
    Overwrite,
)
from omni.pipeline.request import Request, format_option

__all__ = ["batch"]


def batch(
    videos: Annotated[list[Path], Arg(metavar="VIDEO ...")],
    /,
    *,
    out: Annotated[OptionalOutput, Arg(metavar="RUNS")] = None,
    command: Literal["track", "optimize"] | None = None,
    overwrite: Overwrite = False,
    cluster: ClusterOptions,
    keep: Literal["tracks", "all"] | None = None,
    retries: int | None = None,
    json: bool = False,
    **options: Annotated[Any, Fields(Request, ("config", "overrides", "previews", "tracker"))],
) -> None:
    """Process many videos in parallel, locally or on a cluster.

    Run the same command again to resume. `omni batch status RUNS` reports the progress.

    Args:
        videos: Videos, run folders to continue with their saved options, or one CSV file with the
            column video and optionally run, masks, objects, queries and frames.
        out: Parent folder of the run folders (default: runs).
        command: Command to run on each video (default: optimize).
        jobs: Number of videos processed at once (default: one per GPU of this machine, or else half
            its cores; as many as fit on Ray; 8 on Slurm).
        keep: Files to keep. With tracks, the flow and checkpoint of finished runs are deleted
            (default: all).
        retries: Number of times to retry a video that fails (default: 1).
        json: Print the status as JSON.

    Examples:
        omni batch "videos/*.mp4" -o runs --jobs 4
        omni batch status runs
    """
    from omni.config.loading import check_settings
    from omni.io.video.media import expand_video_glob

    is_status = bool(videos) and str(videos[0]) == "status"
    if is_status:
        if len(videos) != 2:
            raise OmniError("status takes exactly one folder: use `omni batch status RUNS`")
        reject_options(
            "omni batch status only reports progress",
            out=out,
            command=command,
            overwrite=overwrite,
            **vars(cluster),
            keep=keep,
            retries=retries,
            **{format_option(name).removeprefix("--"): True for name in options},
        )
    machines = cluster.to_cluster()
    check_settings(options.get("config"), options.get("overrides", ()))
    with loading_libraries():
        from omni.batch.jobs import read_batch
        from omni.batch.outcomes import read_outcomes
        from omni.batch.planning import plan_batch
        from omni.batch.summary import format_json, format_summary
        from omni.batch.supervisor import run_batch

    if is_status:
        outcomes = read_outcomes(read_batch(videos[1]))
        print(format_json(outcomes) if json else format_summary(outcomes))
        return
    out = out or Path("runs")
    paths = [video for pattern in videos for video in expand_video_glob(pattern)]
    planned = plan_batch(
        paths,
        out,
        command=command or "optimize",
        options=options,
        overwrite=overwrite,
        keep=keep or "all",
        retries=1 if retries is None else retries,
    )
    run_batch(out, machines)
    outcomes = read_outcomes(planned)
    print(format_json(outcomes) if json else format_summary(outcomes))
    if any(outcome.state != "done" for outcome in outcomes):
        sys.exit(1)
