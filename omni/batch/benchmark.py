"""Benchmark trackers on datasets: load the clips, predict as a batch, and score.

OUT/results.json   scores, times, settings, release version and machine
OUT/NAME/          run folder of each clip; see `omni.batch.predictions`
OUT/_clips/        unpacked and resized videos
"""

import json
import logging
from collections.abc import Iterator, Sequence
from dataclasses import asdict
from pathlib import Path
from typing import Any, Literal

import omni
from omni.batch.jobs import Batch, Task, write_batch
from omni.batch.outcomes import read_outcomes
from omni.batch.predictions import PredictionCache, define_experiment
from omni.batch.supervisor import run_batch
from omni.cluster.api import Cluster
from omni.config import Config, load_config, preset_for
from omni.errors import OmniError
from omni.evaluation.choices import METHODS, Mode
from omni.evaluation.datasets import Clip, load_clips, resize_clip
from omni.evaluation.metrics import evaluate
from omni.evaluation.scores import Row, average_rows
from omni.io.protection import ProtectedInputs
from omni.runtime.files import make_folder, remove, write_atomic
from omni.runtime.machine import describe_machine
from omni.storage.layout import RunPaths

__all__ = ["run_benchmark"]

log = logging.getLogger(__name__)


def run_benchmark(
    datasets: Sequence[Path],
    out: Path,
    *,
    config: Config | str | None = None,
    overrides: Sequence[str] = (),
    clips: Sequence[str] = (),
    methods: Sequence[str] = METHODS,
    modes: Sequence[Mode] = ("first", "strided"),
    masks: bool = False,
    resize: tuple[int, int] | None = None,
    keep: Literal["tracks", "all"] = "all",
    cluster: Cluster | None = None,
) -> dict[str, Any]:
    """Score methods against ground truth, computing only the predictions that are not cached.

    Args:
        datasets: Files or folders; see `omni.evaluation.datasets.load_clips`.
        out: Folder for the runs and `results.json`.
        config: A Config, preset name or YAML file; None selects the preset by device.
        overrides: `section.key=value` settings.
        clips: Names or shell-style patterns of the clips to score; empty selects all.
        methods: Names from METHODS.
        modes: Query modes.
        masks: Whether to use the ground-truth object masks as input.
        resize: (H, W) to resize the videos to before tracking.
        keep: With `tracks`, the flow and checkpoint of finished clips are deleted.
        cluster: Where the clips are processed, and how many at once; by default on this machine.

    Returns:
        The contents of `results.json` as a dictionary. Clips that fail during processing are
        listed under `failed` and excluded from `results` and `means`.

    Raises:
        OmniError: Invalid dataset, settings or options, or `out` cannot be written.
    """
    if not datasets:
        raise OmniError("no dataset given: pass a TAP-Vid pickle or a folder of clips")
    if masks and resize:
        raise OmniError("--masks needs the videos at their original size: omit --resize")
    settings = load_config(config or preset_for(overrides), overrides)
    config_file = config if isinstance(config, str) and Path(config).is_file() else None
    inputs = [*datasets, config_file, settings.flow.weights, settings.descriptors.weights]
    ProtectedInputs(*inputs).check_folders([out], ["_clips", "results.json"])
    selected = load_clips(datasets, out / "_clips", clips)
    inputs += [path for clip in selected for path in (clip.source, clip.frames, clip.masks)]
    protected = ProtectedInputs(*inputs)
    protected.check_folders([out], ["results.json"])
    protected.check_run_folders(*(out / clip.name for clip in selected))
    if resize:
        selected = [resize_clip(clip, resize, out / "_clips") for clip in selected]
    tasks = {clip.name: _make_task(clip, out, masks) for clip in selected}
    experiment = define_experiment(settings, methods, modes)
    caches = {
        name: PredictionCache(experiment, task.video, task.queries, task.masks, Path(task.run))
        for name, task in tasks.items()
    }
    if empty := [name for name, cache in caches.items() if not cache.list_required()]:
        problem = f"no visible point to query in {', '.join(empty)}"
        if len(empty) == len(caches):
            raise OmniError(f"{problem}: select other --clips or --modes")
        log.warning("%s: excluded from the results", problem)
        caches = {name: cache for name, cache in caches.items() if name not in empty}
    make_folder(out)
    pending = {name: tasks[name] for name, cache in caches.items() if cache.list_missing()}
    log.info("clips: %d cached, %d to compute", len(caches) - len(pending), len(pending))
    failed = {}
    if pending:
        batch = Batch([*pending.values()], "benchmark", keep=keep, experiment=asdict(experiment))
        folder = out / f"_batch-{batch.token}"  # concurrent commands can share `out`
        write_batch(folder, batch)
        run_batch(folder, cluster)
        for name, outcome in zip(pending, read_outcomes(batch), strict=True):
            if caches[name].list_missing():
                failed[name] = outcome.message or f"see {RunPaths(Path(outcome.clip.run)).log}"
        if not failed:
            remove(folder)
    rows = [row for name in caches if name not in failed for row in _score_clip(name, caches[name])]
    record = {
        "version": omni.__version__,
        "machine": describe_machine(),
        "datasets": [dataset.resolve().name for dataset in datasets],
        "config": experiment.settings,
        "resolved": experiment.resolved,
        "masks": masks,
        "resize": resize,
        "failed": failed,
        "means": average_rows(rows),
        "results": rows,
    }
    write_atomic(out / "results.json", json.dumps(record, indent=1).encode())
    return record


def _make_task(clip: Clip, out: Path, masks: bool) -> Task:
    if masks and clip.masks is None:
        raise OmniError(
            f"clip {clip.name} has no masks: omit --masks, or select others with --clips"
        )
    folder = out.absolute() / clip.name
    return Task(
        str(clip.frames), str(folder), str(clip.masks) if masks else "", str(clip.truth_path)
    )


def _score_clip(name: str, cache: PredictionCache) -> Iterator[Row]:
    for method, mode in cache.list_required():
        if prediction := cache.load(method, mode):
            tracks, times = prediction
            scores = evaluate(tracks, cache.truth, mode)
            path = cache.locate(method, mode).relative_to(cache.folder.parent).as_posix()
            yield {"clip": name, "method": method, **scores, **times, "tracks": path}
