"""The command that scores trackers on a dataset."""

import sys
from json import dumps
from pathlib import Path
from typing import Annotated, Literal

from omni.command import loading_libraries
from omni.errors import OmniError
from omni.evaluation.choices import METHODS, Method, Mode
from omni.options import (
    Arg,
    ClusterOptions,
    ConfigSource,
    FrameSize,
    Names,
    OptionalOutput,
    Overrides,
)

__all__ = ["benchmark"]


def benchmark(
    datasets: Annotated[list[Path], Arg(metavar="DATASET ...")],
    /,
    *,
    out: OptionalOutput = None,
    clips: Names = (),
    methods: Annotated[tuple[Method, ...], Arg(metavar="METHOD ...")] = METHODS,
    modes: Annotated[tuple[Mode, ...], Arg(metavar="MODE ...")] = ("first", "strided"),
    config: ConfigSource = None,
    overrides: Overrides = (),
    masks: bool = False,
    resize: FrameSize = None,
    keep: Literal["tracks", "all"] = "all",
    cluster: ClusterOptions,
    json: bool = False,
) -> None:
    """Measure tracking accuracy on a dataset with ground truth.

    Predictions are cached. Run the same command again to resume.

    Args:
        datasets: TAP-Vid pickle, .npz clip, folder with frames/ and truth.npz, or a folder of
            these.
        out: Folder for the runs and results.json (default: runs/benchmark/DATASET-CONFIG).
        clips: Names or wildcard patterns of the clips to score (default: all).
        methods: Trackers to score: the commands optimize and track, the dense tracks of a fitted
            run (dense), its motion field alone (field), the methods of `omni baseline` (mft,
            chain, direct), and OpenCV's Lucas-Kanade (lk).
        modes: Query modes: each point's first visible frame (first), every fifth frame (strided),
            or the dataset's own queries (given).
        masks: Use the ground-truth object masks as input, to measure an upper bound.
        resize: Resize the videos before tracking. The TAP-Vid protocol uses 256 256.
        keep: Files to keep. With tracks, the flow and checkpoint of finished clips are deleted.
        jobs: Number of clips processed at once (default: one per GPU of this machine, or else half
            its cores; as many as fit on Ray; 8 on Slurm).
        json: Print JSON instead of tables.

    Examples:
        omni benchmark tapvid_davis.pkl --resize 256 256 --methods optimize track
    """
    from omni.config.loading import check_settings

    machines = cluster.to_cluster()
    check_settings(config, overrides)
    for dataset in datasets:
        if not dataset.exists():
            raise OmniError(f"dataset {dataset} does not exist: check the path")
    with loading_libraries():
        from omni.batch.benchmark import run_benchmark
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
        keep=keep,
        cluster=machines,
    )
    print(dumps(record, indent=1) if json else format_results(record))
    print(f"wrote {out / 'results.json'}", file=sys.stderr)
    if record["failed"]:
        sys.exit(1)
