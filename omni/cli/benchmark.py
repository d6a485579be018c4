"""The command that scores trackers on a dataset."""

import sys
from json import dumps
from pathlib import Path
from typing import Annotated, Literal, get_args

from tyro.conf import Positional

from omni.cli.options import Names, Out, Overrides, Settings, Size, given

__all__ = ["benchmark"]

Method = Literal["optimize", "track", "field", "mft", "chain", "direct"]


def benchmark(
    datasets: Positional[Annotated[list[Path], given("DATASET ...")]],
    /,
    out: Out = None,
    clips: Names = (),
    methods: tuple[Method, ...] = get_args(Method),
    modes: tuple[Literal["first", "strided", "given"], ...] = ("first", "strided"),
    config: Settings = None,
    overrides: Overrides = [],  # noqa: B006
    masks: bool = False,
    resize: Size = None,
    reuse: Literal["none", "preprocess", "fit"] = "none",
    keep: Literal["tracks", "all"] = "all",
    jobs: int = 0,
    engine: Literal["local", "ray", "slurm"] = "local",
    address: Annotated[str | None, given("ADDRESS")] = None,
    gpus_per_job: Annotated[float | None, given("N")] = None,
    cpus_per_job: Annotated[int | None, given("N")] = None,
    memory_per_job: Annotated[str | None, given("16G")] = None,
    time: Annotated[str | None, given("4h|HH:MM:SS")] = None,
    partition: Annotated[str | None, given("NAME")] = None,
    json: bool = False,
) -> None:
    """Measure tracking accuracy on a dataset with ground truth. Run again to resume.

    Args:
        datasets: TAP-Vid pickle, .npz clip, folder with frames/ and truth.npz, or a folder of these
        out: folder for the runs and results.json (default: runs/benchmark/DATASET-CONFIG)
        clips: names or patterns of the clips to score (default: all)
        methods: trackers to score, all on the same flows; only optimize and field need a fit
        modes: query modes; first and strided are TAP-Vid's, given uses the dataset's own queries
        config: preset or YAML file (default: by device)
        overrides: change one setting; may be repeated
        masks: use the ground-truth object masks as input, to measure an upper bound
        resize: resize the videos before tracking; the TAP-Vid protocol uses 256 256
        reuse: keep the stages up to this one even if the source code has changed
        keep: tracks deletes the flows and checkpoint of each finished clip
        jobs: number of clips processed at once; 0 is half the number of cores
        engine: run the workers locally, on an existing Ray cluster, or as a Slurm array
        address: address of the Ray cluster (default: detected)
        gpus_per_job: GPUs of a cluster job (default: 1 with device=cuda or if Ray has GPUs)
        cpus_per_job: CPU cores of a job (default: 4 on Slurm, else an equal part of all cores)
        memory_per_job: memory of a cluster job (default: the cluster's)
        time: time limit of a Slurm job, after which it is requeued and resumes (default: 4h)
        partition: Slurm partition (default: the cluster's)
        json: print JSON instead of tables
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
        config,
        overrides,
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
        resources=Resources(gpus_per_job, cpus_per_job, memory_per_job, time, partition),
    )
    print(dumps(record, indent=1) if json else format_results(record))
    print(f"wrote {out / 'results.json'}", file=sys.stderr)
    if record["failed"]:
        sys.exit(1)
