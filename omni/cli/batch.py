"""The command on many videos."""

import sys
from pathlib import Path
from typing import Annotated, Literal

from tyro.conf import Positional

from omni.cli.options import Number, Overrides, Settings, given
from omni.errors import OmniError, reject_options

__all__ = ["batch"]


def batch(
    videos: Positional[Annotated[list[Path], given("VIDEO ...")]],
    /,
    out: Annotated[Path | None, given("RUNS", "-o")] = None,
    command: Annotated[Literal["track", "optimize"] | None, given("track|optimize")] = None,
    jobs: Number = None,
    engine: Annotated[Literal["local", "ray", "slurm"] | None, given("local|ray|slurm")] = None,
    address: Annotated[str | None, given("ADDRESS")] = None,
    gpus_per_job: Annotated[float | None, given("N")] = None,
    cpus_per_job: Annotated[int | None, given("N")] = None,
    memory_per_job: Annotated[str | None, given("16G")] = None,
    time: Annotated[str | None, given("4h|HH:MM:SS")] = None,
    partition: Annotated[str | None, given("NAME")] = None,
    keep: Annotated[Literal["tracks", "all"] | None, given("tracks|all")] = None,
    retries: Number = None,
    config: Settings = None,
    overrides: Overrides = [],  # noqa: B006
    json: bool = False,
) -> None:
    """Track many videos. Run again to continue. `omni batch status RUNS` tells how far it is.

    Args:
        videos: videos, or one LIST.csv with the columns video, run, masks, queries, frames
        out: folder of all run folders (default: runs)
        command: what is done with each video (default: optimize)
        jobs: videos at a time (default: half as many as there are cores)
        engine: where: processes here, an existing Ray cluster, or a Slurm array (default: local)
        address: address of the Ray cluster (default: detected)
        gpus_per_job: GPUs of a cluster job (default: 1 with device=cuda or if Ray has GPUs)
        cpus_per_job: CPU cores of a job (default: 4 on Slurm, else an equal part of all cores)
        memory_per_job: memory of a cluster job (default: the cluster's)
        time: time limit of a Slurm job, after which it is requeued and resumes (default: 4h)
        partition: Slurm partition (default: the cluster's)
        keep: tracks removes flows and checkpoints of finished runs (default: all)
        retries: times a video is tried again after a failure (default: 1)
        config: preset or YAML file (default: by device)
        overrides: change one setting; may be repeated
        json: print the status as JSON
    """
    from omni.batch.engines import check_engine, run_batch
    from omni.batch.jobs import as_json, as_table, outcomes, plan, read_batch
    from omni.batch.resources import Resources
    from omni.io.video.source import expand_video_glob

    if videos and str(videos[0]) == "status":
        if len(videos) != 2:
            raise OmniError("name one folder: omni batch status RUNS")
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
        found = outcomes(read_batch(videos[1]))
        print(as_json(found) if json else as_table(found))
        return
    out, command, engine = out or Path("runs"), command or "optimize", engine or "local"
    jobs, keep, retries = jobs or 0, keep or "all", 1 if retries is None else retries
    resources = Resources(gpus_per_job, cpus_per_job, memory_per_job, time, partition)
    check_engine(jobs, engine, address, resources)
    settings = {"config": config, "overrides": overrides, "keep": keep, "retries": retries}
    named = [video for pattern in videos for video in expand_video_glob(pattern)]
    planned = plan(named, out, command=command, **settings)
    run_batch(out, jobs, engine, address, resources)
    found = outcomes(planned)
    print(as_json(found) if json else as_table(found))
    if any(one.state != "done" for one in found):
        sys.exit(1)
