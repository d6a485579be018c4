"""The command that scores trackers on a dataset."""

import sys
from json import dumps
from pathlib import Path
from typing import Annotated, Literal, get_args

from tyro.conf import Positional, arg

from omni.cli.options import ConfigSource, FrameSize, Names, OptionalOutput, Overrides, optional_arg

__all__ = ["benchmark"]

Method = Literal["optimize", "track", "field", "mft", "chain", "direct"]


def benchmark(
    datasets: Positional[Annotated[list[Path], optional_arg("DATASET ...")]],
    /,
    out: OptionalOutput = None,
    clips: Names = (),
    methods: Annotated[tuple[Method, ...], arg(metavar="METHOD ...")] = get_args(Method),
    modes: Annotated[tuple[Literal["first", "strided", "given"], ...], arg(metavar="MODE ...")] = (
        "first",
        "strided",
    ),
    config: ConfigSource = None,
    overrides: Overrides = [],  # noqa: B006
    masks: bool = False,
    resize: FrameSize = None,
    reuse: Literal["none", "preprocess", "fit"] = "none",
    keep: Literal["tracks", "all"] = "all",
    jobs: int = 0,
    engine: Literal["local", "ray", "slurm"] = "local",
    address: Annotated[str | None, optional_arg("ADDRESS")] = None,
    gpus_per_job: Annotated[float | None, optional_arg("N")] = None,
    cpus_per_job: Annotated[int | None, optional_arg("N")] = None,
    memory_per_job: Annotated[str | None, optional_arg("SIZE")] = None,
    time: Annotated[str | None, optional_arg("DURATION")] = None,
    partition: Annotated[str | None, optional_arg("NAME")] = None,
    json: bool = False,
) -> None:
    """Measure tracking accuracy on a dataset with ground truth.

    Predictions are cached. Run the same command again to resume.

    Args:
        datasets: TAP-Vid pickle, .npz clip, folder with frames/ and truth.npz, or a folder of
            these.
        out: Folder for the runs and results.json (default: runs/benchmark/DATASET-CONFIG).
        clips: Names or wildcard patterns of the clips to score (default: all).
        methods: Trackers to score: the commands optimize and track, the fitted motion field alone
            (field), and the methods of `omni baseline` (mft, chain, direct).
        modes: Query modes: each point's first visible frame (first), every fifth frame (strided),
            or the dataset's own queries (given).
        config: Preset or YAML file (default: a preset that suits the device). Presets: default (for
            a GPU), cpu (lower resolution), draft (fastest, less accurate), omnimotion (the paper's
            method, for a GPU), omnimotion-cpu (the same, scaled down).
        overrides: Override one setting, such as data.resolution=384. `omni config` lists them all.
        masks: Use the ground-truth object masks as input, to measure an upper bound.
        resize: Resize the videos before tracking. The TAP-Vid protocol uses 256 256.
        reuse: Cached stages to keep after a change to omni's source code. none recomputes every
            affected stage, preprocess keeps the optical flow and features, and fit also keeps the
            fitted motion field.
        keep: Files to keep. With tracks, the flow and checkpoint of finished clips are deleted.
        jobs: Number of clips processed at once; 0 means half the number of CPU cores.
        engine: Run on this machine, on an existing Ray cluster, or as a Slurm job array.
        address: Address of the Ray cluster (default: detected).
        gpus_per_job: GPUs per cluster job (default: 1 with device=cuda or if the Ray cluster has
            GPUs, otherwise 0).
        cpus_per_job: CPU cores per job (default: 4 on Slurm, otherwise divided evenly).
        memory_per_job: Memory per cluster job, such as 16G (default: set by the cluster).
        time: Time limit per Slurm job, such as 90m or 12:00:00. A job that reaches it is requeued
            and resumes (default: 4h).
        partition: Slurm partition (default: set by the cluster).
        json: Print JSON instead of tables.

    Examples:
        omni benchmark tapvid_davis.pkl --resize 256 256 --methods optimize track
    """
    from omni.batch.benchmark import run_benchmark
    from omni.batch.resources import Resources
    from omni.evaluation.scores import format_results

    if out is None:
        parts = [dataset.resolve().stem for dataset in datasets[:3]]
        parts += [Path(config or "").stem, "x".join(map(str, resize or ()))]
        out = Path("runs", "benchmark", "-".join(filter(None, parts)))
    record = run_benchmark(
        datasets,
        out,
        config=config,
        overrides=overrides,
        clips=clips,
        methods=methods,
        modes=modes,
        masks=masks,
        resize=resize,
        reuse=reuse,
        keep=keep,
        jobs=jobs,
        engine=engine,
        address=address,
        resources=Resources(
            gpus=gpus_per_job,
            cpus=cpus_per_job,
            memory=memory_per_job,
            time=time,
            partition=partition,
        ),
    )
    print(dumps(record, indent=1) if json else format_results(record))
    print(f"wrote {out / 'results.json'}", file=sys.stderr)
    if record["failed"]:
        sys.exit(1)
