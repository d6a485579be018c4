"""Score the field of an `omnimotion` preset against the length of its fit, and its flow chains.

    python benchmarks/convergence.py --data DATASET --preprocessed runs/benchmark --steps 400:200

Each length is a separate fit, because the learning rates decay over its steps. Queries are strided.
Scores are cached in `--runs` by their settings, so the same command resumes.
"""

import argparse
import tempfile
from collections.abc import Iterator
from functools import partial
from pathlib import Path

import numpy as np
from ablation import METRICS, Ablation, compute_psnr
from runner import Row, load_or_score, run_benchmark

from omni.batch.predictions import predict_queries
from omni.config import Config, load_config
from omni.config.merging import to_dict
from omni.correspondences.flow.chain_tracks import track_chains
from omni.evaluation.baselines import make_tracks
from omni.evaluation.datasets import Clip
from omni.evaluation.metrics import evaluate
from omni.io.tracks.api import Tracks
from omni.runtime.device import choose_device
from omni.runtime.hashing import digest
from omni.storage.layout import RunPaths
from omni.storage.store import Store


def predict_chains(store: Store, config: Config, queries: np.ndarray) -> Tracks:
    """Track queries (N, 3) with the flow chains that supervise the field."""
    frames, start = queries[:, 0].astype(int), store.region.query_positions(queries)
    xy, sigma, confidence = track_chains(store, frames, start, config.flow.appearance_threshold)
    return make_tracks(store, xy, sigma, confidence > 0.5, frames, queries)


def score_fit(ablation: Ablation, config: Config) -> Row:
    """Fit a field, and score its tracks and its rendering."""
    with tempfile.TemporaryDirectory(ignore_cleanup_errors=True) as folder:
        field, seconds = ablation.fit(config, RunPaths(Path(folder)).checkpoint)
        row = ablation.score_tracks("field", field, config, "strided")
        return row | {"psnr": compute_psnr(field, ablation.store), "cpu seconds": seconds}


def score_clip(clip: Clip, config: Config, options: argparse.Namespace) -> Iterator[Row]:
    """Yield the row of the flow chains, and one for each length of the fit."""
    store = Store.open(options.preprocessed / clip.name)
    tracks = predict_queries(partial(predict_chains, store, config), store, clip.truth, "strided")
    scores = evaluate(tracks, clip.truth, "strided")
    yield {"method": "flow chains"} | {name: scores[name] for name in METRICS}
    ablation = Ablation(clip, store, choose_device(config.device), ["strided"])
    for length in options.steps:
        warm, steps = length.split(":")
        settings = load_config(config, [f"optim.warm_start_steps={warm}", f"optim.steps={steps}"])
        key = digest(to_dict(settings), store.manifest["stages"])
        path = options.runs / "convergence" / f"{clip.name}-{key}.json"
        yield {"method": length, **load_or_score(path, partial(score_fit, ablation, settings))}


def add_options(parser: argparse.ArgumentParser) -> None:
    """Add the options that select the preprocessing and the lengths of the fits."""
    parser.add_argument(
        "--preprocessed", type=Path, required=True, help="output folder of `omni benchmark`"
    )
    parser.add_argument("--steps", nargs="*", default=[], metavar="WARM_START:RENDERING")


if __name__ == "__main__":
    columns = (*METRICS, "psnr", "cpu seconds")
    run_benchmark(
        __doc__, score_clip, ("method",), columns, config="omnimotion", add_options=add_options
    )
