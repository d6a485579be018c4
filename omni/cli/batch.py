"""The command that processes many videos."""

import sys
from pathlib import Path
from typing import Annotated, Literal

from tyro.conf import Positional

from omni.cli.options import (
    Address,
    ConfigSource,
    Engine,
    GpuCount,
    MemorySize,
    OptionalInt,
    Overrides,
    Partition,
    TimeLimit,
    optional_arg,
)
from omni.errors import OmniError, reject_options

__all__ = ["batch"]


def batch(
    videos: Positional[Annotated[list[Path], optional_arg("VIDEO ...")]],
    /,
    out: Annotated[Path | None, optional_arg("RUNS", "-o")] = None,
    command: Annotated[Literal["track", "optimize"] | None, optional_arg("track|optimize")] = None,
    jobs: OptionalInt = None,
    engine: Engine = None,
    address: Address = None,
    gpus_per_job: GpuCount = None,
    cpus_per_job: OptionalInt = None,
    memory_per_job: MemorySize = None,
    time: TimeLimit = None,
    partition: Partition = None,
    keep: Annotated[Literal["tracks", "all"] | None, optional_arg("tracks|all")] = None,
    retries: OptionalInt = None,
    config: ConfigSource = None,
    overrides: Overrides = [],  # noqa: B006
    json: bool = False,
) -> None:
    """Process many videos in parallel, locally or on a cluster.

    Run the same command again to resume. `omni batch status RUNS` reports the progress.

    Args:
        videos: Videos, or one CSV file with the column video and optionally run, masks, objects,
            queries and frames.
        out: Parent folder of the run folders (default: runs).
        command: Command to run on each video (default: optimize).
        jobs: Number of videos processed at once (default: half the number of CPU cores).
        engine: Run on this machine, on an existing Ray cluster, or as a Slurm job array (default:
            local).
        address: Address of the Ray cluster (default: detected).
        gpus_per_job: GPUs per cluster job (default: 1 with device=cuda or if the Ray cluster has
            GPUs, otherwise 0).
        cpus_per_job: CPU cores per job (default: 4 on Slurm, otherwise divided evenly).
        memory_per_job: Memory per cluster job, such as 16G (default: set by the cluster).
        time: Time limit per Slurm job, such as 90m or 12:00:00. A job that reaches it is requeued
            and resumes (default: 4h).
        partition: Slurm partition (default: set by the cluster).
        keep: Files to keep. With tracks, the flow and checkpoint of finished runs are deleted
            (default: all).
        retries: Number of times to retry a video that fails (default: 1).
        config: Preset or YAML file (default: a preset that suits the device). Presets: default (for
            a GPU), cpu (lower resolution), draft (fastest, less accurate), omnimotion (the paper's
            method, for a GPU), omnimotion-cpu (the same, scaled down).
        overrides: Override one setting, such as data.resolution=384. `omni config` lists them all.
        json: Print the status as JSON.

    Examples:
        omni batch "videos/*.mp4" -o runs --jobs 4
        omni batch status runs
    """
    from omni.batch.engines import run_batch
    from omni.batch.jobs import format_json, format_summary, plan_batch, read_batch, read_outcomes
    from omni.batch.resources import Resources
    from omni.batch.schedulers import check_engine
    from omni.io.video.source import expand_video_glob

    if videos and str(videos[0]) == "status":
        if len(videos) != 2:
            raise OmniError("status takes exactly one folder: use `omni batch status RUNS`")
        reject_options(
            "omni batch status only reports progress",
            out=out,
            command=command,
            jobs=jobs,
            engine=engine,
            address=address,
            gpus_per_job=gpus_per_job,
            cpus_per_job=cpus_per_job,
            memory_per_job=memory_per_job,
            time=time,
            partition=partition,
            keep=keep,
            retries=retries,
            config=config,
            set=overrides,
        )
        outcomes = read_outcomes(read_batch(videos[1]))
        print(format_json(outcomes) if json else format_summary(outcomes))
        return
    out, command, engine = out or Path("runs"), command or "optimize", engine or "local"
    jobs, keep, retries = jobs or 0, keep or "all", 1 if retries is None else retries
    resources = Resources(
        gpus=gpus_per_job, cpus=cpus_per_job, memory=memory_per_job, time=time, partition=partition
    )
    check_engine(jobs=jobs, engine=engine, address=address, resources=resources)
    settings = {"config": config, "overrides": overrides, "keep": keep, "retries": retries}
    paths = [video for pattern in videos for video in expand_video_glob(pattern)]
    planned = plan_batch(paths, out, command=command, **settings)
    run_batch(out, jobs=jobs, engine=engine, address=address, resources=resources)
    outcomes = read_outcomes(planned)
    print(format_json(outcomes) if json else format_summary(outcomes))
    if any(outcome.state != "done" for outcome in outcomes):
        sys.exit(1)
