"""Compare the GPU preset `default`, with and without RAFT, against `cpu`, end to end.

    python benchmarks/gpu_default.py --data DATASET --weights raft-large.pth -o gpu_default.json

No GPU is needed, but RAFT-large then takes about 15 minutes per clip of 16 frames.
Scores are cached in `--runs` by their settings, so the same command resumes.
"""

import argparse
from collections.abc import Iterator
from dataclasses import replace
from functools import partial
from pathlib import Path

from raft_cache import cache_predictions
from runner import Row, fit_clip, load_or_score, run_benchmark

from omni.batch.predictions import predict_queries, predict_tracks
from omni.config import Config, load_config
from omni.config.merging import to_dict
from omni.evaluation.datasets import Clip
from omni.evaluation.metrics import evaluate
from omni.evaluation.truth import Truth
from omni.runtime.hashing import digest

VARIANTS = ("cpu", "default", "default with RAFT")
METRICS = ("AJ", "delta_avg", "OA")


def shorten(truth: Truth, frames: int) -> Truth:
    """Keep the first frames of the ground truth, and the points that are queried in them."""
    kept = truth.query_points[:, 0] < frames
    arrays = {n: getattr(truth, n)[kept, :frames] for n in ("tracks", "visible", "annotated")}
    return replace(truth, **arrays, query_points=truth.query_points[kept])


def score_variant(clip: Clip, config: Config, options: argparse.Namespace) -> Row:
    """Optimize a clip, and score its strided queries with and without the fit."""
    with cache_predictions(options.runs / "raft"):
        run = fit_clip(clip, options.runs, config)
    truth = shorten(clip.truth, options.frames)

    def score(method: str) -> Row:
        tracks = predict_queries(partial(predict_tracks, run, method), run.store, truth, "strided")
        return evaluate(tracks, truth, "strided")

    scores = score("optimize")
    return {name: scores[name] for name in METRICS} | {"AJ without fit": score("track")["AJ"]}


def score_clip(clip: Clip, _: Config, options: argparse.Namespace) -> Iterator[Row]:
    """Yield one row per variant, from the cache if possible."""
    for variant in options.variants:
        flow = [f"flow.weights={options.weights}"] if "RAFT" in variant else []
        settings = [*options.set, *flow, f"data.stop={options.frames}"]
        config = load_config(variant.split()[0], settings)
        path = options.runs / "gpu_default" / f"{clip.name}-{digest(to_dict(config))}.json"
        row = load_or_score(path, partial(score_variant, clip, config, options))
        yield {"method": variant, **row}


def add_options(parser: argparse.ArgumentParser) -> None:
    """Add the options that select the weights, the variants and the length of the clips."""
    parser.add_argument("--weights", type=Path, required=True, help="RAFT checkpoint")
    parser.add_argument("--variants", nargs="+", choices=VARIANTS, default=VARIANTS)
    parser.add_argument("--frames", type=int, default=16, help="frames per clip")


if __name__ == "__main__":
    columns = (*METRICS, "AJ without fit")
    run_benchmark(__doc__, score_clip, ("method",), columns, add_options=add_options)
