"""Measure what each of the two checks that reject positions by their colors contributes.

    python benchmarks/color_checks.py --clip runs/libby DAVIS/libby/truth.npz --mode strided

`patch` is `omni.tracking.visibility.verification`, and `color` is its neighbor `contradiction`.
Only the queries are repeated, so the runs must exist. Besides AJ, annotated positions are counted:

- `confidently wrong`: reported visible, but occluded, or beyond both the tolerance and four sigma.
- `wrongly rejected`: truly visible and within the tolerance, but not visible because of a check.
"""

import argparse
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path
from typing import get_args
from unittest.mock import patch

import numpy as np
from record import format_markdown, write_record
from runner import Row

from omni.batch.predictions import predict_queries
from omni.evaluation.choices import Mode
from omni.evaluation.metrics import evaluate, sample_queries
from omni.evaluation.truth import Truth, load_truth
from omni.geometry.coords import length, rescale
from omni.io.tracks.api import Tracks
from omni.pipeline.loading import load
from omni.pipeline.run import Run
from omni.tracking import steps
from omni.tracking.visibility.rules import VisibilityRules

VARIANTS = {"neither": (), "patch": ("patch",), "color": ("color",), "both": ("patch", "color")}


def predict(run: Run, truth: Truth, mode: Mode, checks: tuple[str, ...]) -> Tracks:
    """Track the queries of a mode with only some of the checks."""

    def skip_patch_check(video, query_frames, query_xy, frames, tracks, is_aligned):
        return tracks

    def skip_color_check(rules, origins, frames, tracks):
        return tracks

    with ExitStack() as stack:
        if "patch" not in checks:
            stack.enter_context(patch.object(steps, "verify_patches", skip_patch_check))
        if "color" not in checks:
            stack.enter_context(patch.object(VisibilityRules, "check_appearance", skip_color_check))
        return predict_queries(run.predictor.tracks, run.store, truth, mode)


def score_run(run: Run, truth: Truth, mode: Mode, tolerance: float) -> Iterator[Row]:
    """Yield one row per variant, given the tolerance in pixels of the run's video."""
    results = {name: predict(run, truth, mode, checks) for name, checks in VARIANTS.items()}
    expected = sample_queries(truth, mode)
    true_xy = rescale(expected.tracks, truth.size, run.store.video_size)
    for name, tracks in results.items():
        error = length(tracks.tracks - true_xy)
        is_wrong = ~expected.visible | (error > np.maximum(tolerance, 4 * tracks.sigma))
        is_rejected = results["neither"].visible & ~tracks.visible
        yield {
            "checks": name,
            "AJ": round(100 * evaluate(tracks, truth, mode)["AJ"], 2),
            "positions": int(expected.annotated.sum()),
            "confidently wrong": int((expected.annotated & tracks.visible & is_wrong).sum()),
            "wrongly rejected": int((expected.known & is_rejected & (error <= tolerance)).sum()),
        }


def main() -> None:
    """Score the runs, and print a table."""
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("--clip", nargs=2, action="append", required=True, metavar=("RUN", "TRUTH"))
    parser.add_argument("--mode", choices=get_args(Mode), default="given")
    parser.add_argument("--tolerance", type=float, default=5, help="in pixels of the video")
    parser.add_argument("-o", "--out", type=Path, help="JSON to write")
    options = parser.parse_args()
    rows = [
        {"run": folder, **row}
        for folder, truth in options.clip
        for row in score_run(load(folder), load_truth(truth), options.mode, options.tolerance)
    ]
    print(format_markdown(list(rows[0]), [list(map(str, row.values())) for row in rows]))
    if options.out:
        write_record(options.out, results=rows)


if __name__ == "__main__":
    main()
