"""Measure whether omni knows when its result is poor, on the runs of a finished benchmark.

    omni benchmark DAVIS --config cpu --methods optimize -o runs/davis
    python benchmarks/reliability.py runs/davis --data DAVIS --mode strided -o reliability.json

Prints, in percent: the AJ; the reliable fraction of the quality summary, with the fit and from flow
alone; the AJ that the appearance check adds to the fused tracks and to the field's; and the visible
errors within one and two sigma. The last lines rank the clips by the summary and by AJ.
"""

import argparse
from functools import partial
from pathlib import Path
from typing import get_args

import numpy as np
from record import format_markdown, write_record
from scipy.stats import spearmanr

from omni.batch.predictions import predict_queries
from omni.evaluation.datasets import load_clips
from omni.evaluation.metrics import Mode, evaluate
from omni.evaluation.truth import Truth
from omni.pipeline.loading import load
from omni.pipeline.outputs.quality import assess_quality
from omni.pipeline.run import Run


def score_run(run: Run, truth: Truth, mode: Mode) -> dict[str, float]:
    """Score a fitted run."""

    def score(source: Run, verify: bool) -> dict:
        track = partial(source.predictor.sparse.tracks, check_appearance=verify)
        tracks = predict_queries(track, run.store, truth, mode)
        return evaluate(tracks, truth, mode)

    fused, field = run.with_source("fused"), run.with_source("field")
    scores = score(fused, True)
    return {
        "AJ": scores["AJ"],
        "reliable": assess_quality(run).overall,
        "reliable by flow": assess_quality(run.without_fit()).overall,
        "check, fused": scores["AJ"] - score(fused, False)["AJ"],
        "check, field": score(field, True)["AJ"] - score(field, False)["AJ"],
        "within 1": scores["sigma"]["within_1"],
        "within 2": scores["sigma"]["within_2"],
    }


def main() -> None:
    """Score every clip, print a table and write the results."""
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("runs", type=Path, help="output folder of `omni benchmark`")
    parser.add_argument("--data", type=Path, nargs="+", required=True, help="clips")
    parser.add_argument("--mode", choices=get_args(Mode), default="strided", help="query mode")
    parser.add_argument("-o", "--out", type=Path, help="JSON to write")
    options = parser.parse_args()
    rows = {
        clip.name: score_run(load(options.runs / clip.name), clip.truth, options.mode)
        for clip in load_clips(options.data, options.runs)
    }
    columns = {name: [row[name] for row in rows.values()] for name in next(iter(rows.values()))}
    table = rows | {"mean": {name: float(np.mean(values)) for name, values in columns.items()}}
    lines = [[clip, *(f"{100 * v:.2f}" for v in row.values())] for clip, row in table.items()]
    print(format_markdown(["clip", *columns], lines))
    for name in ("reliable", "reliable by flow") if len(rows) > 2 else ():
        print(f"Spearman correlation of {name}: {spearmanr(columns[name], columns['AJ'])[0]:.2f}")
    if options.out:
        write_record(options.out, results=[{"clip": clip, **row} for clip, row in rows.items()])


if __name__ == "__main__":
    main()
