"""Score RAFT with the refinement of a GPU, beside that of a CPU and beside DIS.

    python benchmarks/device_flow.py --data DAVIS/dog --set flow.weights=FILE --set data.stop=16

No GPU is needed: the CPU runs the tensor code, in single precision and at several seconds per pair.
The runs are cached by their settings, so delete them after a change to the code.
"""

import argparse
from collections.abc import Iterator
from dataclasses import replace
from functools import partial
from unittest.mock import patch

from runner import Row, run_benchmark

from omni.batch.predictions import predict_queries, predict_tracks
from omni.config import Config, FlowConfig
from omni.evaluation.choices import FITTED_METHODS, METHODS
from omni.evaluation.datasets import Clip
from omni.evaluation.metrics import evaluate
from omni.pipeline.optimize import fit, preprocess_video
from omni.preprocess.flow.provider import FlowProvider
from omni.preprocess.flow.registry import resolve_provider

FLOWS = "dis", "raft-host", "raft-device"
METRICS = "AJ", "delta_avg", "OA"


def load_device_provider(config: FlowConfig, device: str) -> FlowProvider:
    """Load RAFT with the refinement that it has on a GPU."""
    provider = resolve_provider(config, device)
    provider.refines_on_host = False
    return provider


def score_clip(clip: Clip, config: Config, options: argparse.Namespace) -> Iterator[Row]:
    """Yield the scores of the frames up to `data.stop`, for each flow, method and query mode."""
    names, stop = ("tracks", "visible", "annotated"), config.data.stop or None
    truth = replace(clip.truth, **{name: getattr(clip.truth, name)[:, :stop] for name in names})
    for flow in options.flows:
        settings = (
            ["flow.provider=dis", "flow.weights="] if flow == "dis" else ["flow.provider=raft"]
        )
        load = load_device_provider if flow == "raft-device" else resolve_provider
        with patch("omni.pipeline.stages.flow.resolve_provider", load):
            folder = options.runs / flow / clip.name
            overrides = [*settings, "device=cpu"]
            run = preprocess_video(clip.frames, folder, config=config, overrides=overrides)
        for method in options.methods:
            track = partial(predict_tracks, fit(run) if method in FITTED_METHODS else run, method)
            for mode in ("first", "strided"):
                scores = evaluate(predict_queries(track, run.store, truth, mode), truth, mode)
                yield {"flow": flow, "method": method, "mode": mode} | {
                    k: scores[k] for k in METRICS
                }


def add_options(parser: argparse.ArgumentParser) -> None:
    """Add the choice of flows and methods."""
    parser.add_argument("--flows", nargs="+", choices=FLOWS, default=FLOWS)
    parser.add_argument("--methods", nargs="+", choices=METHODS, default=["optimize"])


if __name__ == "__main__":
    run_benchmark(__doc__, score_clip, ["flow", "method", "mode"], METRICS, add_options=add_options)
