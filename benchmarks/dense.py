"""Compare dense tracks with sparse queries of the same pixels, and time them.

    python benchmarks/dense.py --config cpu --data DAVIS/libby synthetic/tumble.npz -o dense.json

Tracks every pixel of the first frame. Random pixels of the whole frame and of its objects are then
queried one by one. A position counts if either track is visible.
"""

import argparse
import time
from collections.abc import Iterator

import numpy as np
from runner import Row, fit_clip, run_benchmark

from omni.config import Config
from omni.evaluation.datasets import Clip
from omni.geometry.coords import length

NUM_QUERIES = 2000
TOLERANCE_PX = 2.0


def score_clip(clip: Clip, config: Config, options: argparse.Namespace) -> Iterator[Row]:
    """Yield a row for all pixels and, if the clip has objects, one for theirs."""
    run, rng = fit_clip(clip, options.runs, config), np.random.default_rng(0)
    start, dense = time.process_time(), run.dense(0)
    seconds, groups = time.process_time() - start, {"all": np.arange(len(dense.tracks))}
    if run.store.labels is not None and run.store.labels[0].any():
        x, y = run.store.region.query_positions(dense.query_points).astype(int).T
        groups["objects"] = np.flatnonzero(run.store.labels[0][y, x])
    for name, rows in groups.items():
        sample = dense.subset(rng.permutation(rows)[:NUM_QUERIES])
        sparse = run.tracks(sample.query_points)
        distance = length(sample.tracks - sparse.tracks)[sample.visible | sparse.visible]
        yield {
            "pixels": name,
            "within 2 px": float((distance < TOLERANCE_PX).mean()),
            "same visibility": float((sample.visible == sparse.visible).mean()),
            "cpu seconds": round(seconds, 1) if name == "all" else None,
        }


if __name__ == "__main__":
    run_benchmark(
        __doc__, score_clip, ["pixels"], ["within 2 px", "same visibility", "cpu seconds"]
    )
