"""Measure the contribution of each part of the field by disabling or replacing it.

    python benchmarks/ablation.py --data DATASET --preprocessed runs/benchmark -o ablation.json

Each variant is scored with the complete tracker, with the field alone (columns `field ...`), and by
the PSNR of its rendering of every eighth frame. All variants of a clip share its preprocessing and
its long tracks, which `cpu seconds` of the fit excludes, and all take the same number of steps.
Disabling a loss also disables it in the warm start.

Scores are cached in `--runs` by their settings, so the same command resumes. Use another folder
after changing the code.
"""

import argparse
import tempfile
import time
from collections.abc import Iterator, Sequence
from contextlib import nullcontext
from dataclasses import fields, replace
from functools import partial
from pathlib import Path
from typing import get_args
from unittest.mock import patch

import numpy as np
import torch
from runner import Row, load_or_score, preprocess_clip, run_benchmark

from omni.batch.predictions import predict_queries
from omni.config import Config, LossConfig, TrackSource, load_config
from omni.config.merging import to_dict
from omni.correspondences.long_tracks import LongTracks
from omni.evaluation.choices import Mode
from omni.evaluation.datasets import Clip
from omni.evaluation.metrics import evaluate
from omni.field.checkpoint import load_checkpoint
from omni.field.loading import load_windows
from omni.field.motion import MotionField
from omni.field.training.initialization import initial_field
from omni.field.training.initialization.pseudo_depth import PseudoDepth, estimate_pseudo_depth
from omni.pipeline.run import Run
from omni.pipeline.stages.correspondences import compute_long_tracks
from omni.pipeline.stages.fit_key import hash_fit
from omni.pipeline.stages.fitting import Fit
from omni.preprocess.windows import plan_windows
from omni.runtime.device import choose_device
from omni.runtime.hashing import digest
from omni.runtime.threads import torch_threads
from omni.storage.layout import RunPaths
from omni.storage.store import Store

NETWORK_RATES = load_config("omnimotion").optim
"""Learning rates for the components that are networks instead of grids."""

VARIANT_SETTINGS = {
    "no fit": [],
    "full": [],
    "no pseudo-depth": ["model.bands=1"],
    "no warm start": ["optim.warm_start_steps=0"],
    **{f"no {term.name} loss": [f"loss.{term.name}=0"] for term in fields(LossConfig)},
    "no hard mining": ["sampling.mining=0"],
    "MLP conditioners": [
        "model.conditioner=mlp",
        f"optim.lr_warm_start={NETWORK_RATES.lr_warm_start}",
        f"optim.lr_bijection={NETWORK_RATES.lr_bijection}",
    ],
    "hash volume": ["model.volume=hash", f"optim.lr_volume={NETWORK_RATES.lr_volume}"],
}
METRICS = ("AJ", "delta_avg", "OA", "delta_occluded")


class Ablation:
    """Scores variants on one preprocessed clip."""

    def __init__(self, clip: Clip, store: Store, device: torch.device, modes: Sequence[Mode]):
        self.clip, self.store, self.device, self.modes = clip, store, device, modes

    def score(self, variant: str, config: Config) -> list[Row]:
        """Fit a variant with its settings, and return one row per query mode."""
        if variant == "no fit":
            return [self.score_tracks("fused", None, config, mode) for mode in self.modes]
        constant_depth = patch.object(initial_field, "estimate_pseudo_depth", make_constant_depth)
        with tempfile.TemporaryDirectory(ignore_cleanup_errors=True) as folder:
            with constant_depth if variant == "no pseudo-depth" else nullcontext():
                field, seconds = self.fit(config, RunPaths(Path(folder)).checkpoint)
            fit, rows = {"psnr": compute_psnr(field, self.store), "cpu seconds": seconds}, []
            for mode in self.modes:
                combined = self.score_tracks("fused", field, config, mode)
                alone = self.score_tracks("field", field, config, mode)
                rows.append(combined | {f"field {name}": alone[name] for name in METRICS} | fit)
        return rows

    def fit(self, config: Config, checkpoint: Path) -> tuple[MotionField, float]:
        """Fit a field, and return it with the CPU time that this took."""
        store, device = self.store, self.device
        long_tracks = compute_long_tracks(store, config)
        start = time.process_time()
        with torch_threads(1):
            windows, key = plan_windows(store, config), hash_fit(store, config)
            fit = Fit(config, checkpoint.absolute(), windows, long_tracks, key)
            for index in range(len(fit.windows)):
                fit.make_trainer(store, device, index).run()
        seconds = round(time.process_time() - start, 1)
        return load_windows(checkpoint, load_checkpoint(checkpoint), store, device)[0], seconds

    def score_tracks(
        self, source: TrackSource, field: MotionField | None, config: Config, mode: Mode
    ) -> Row:
        """Track the queries of a mode, and compute `METRICS`."""
        config = load_config(config, [f"output.source={source}"])
        run = Run(self.store.run, config, str(self.device))
        predictor = run.get_predictor_factory().build(config, field)
        tracks = predict_queries(predictor.tracks, self.store, self.clip.truth, mode)
        scores = evaluate(tracks, self.clip.truth, mode)
        return {name: scores[name] for name in ("mode", *METRICS)}


def score_clip(clip: Clip, config: Config, options: argparse.Namespace) -> Iterator[Row]:
    """Yield one row of metrics per variant and query mode, from the cache if possible."""
    if options.preprocessed:
        store = Store.open(options.preprocessed / clip.name)
    else:
        store = Store.open(preprocess_clip(clip, options.runs, config))
    ablation = Ablation(clip, store, choose_device(config.device), options.modes)
    for variant in options.variants:
        settings = load_config(config, VARIANT_SETTINGS[variant])
        key = digest(variant, to_dict(settings), options.modes, store.manifest["stages"])
        path = options.runs / "ablation" / f"{clip.name}-{key}.json"
        with torch_threads(config.threads or torch.get_num_threads()):
            rows = load_or_score(path, partial(ablation.score, variant, settings))
        yield from ({"method": variant, **row} for row in rows)


def make_constant_depth(
    tracks: LongTracks, frames: np.ndarray, objects: np.ndarray | None, config: Config
) -> PseudoDepth:
    """Start all tracks in the middle of the only band; training may still move them apart.

    The objects are ignored, because each would get a band of its own despite `model.bands=1`.
    """
    estimate = estimate_pseudo_depth(tracks, frames, None, config)
    (knots,) = estimate.knots
    return replace(estimate, depth=np.full_like(estimate.depth, knots[-1] / 2))


def compute_psnr(field: MotionField, store: Store) -> float:
    """Compute the PSNR, in dB, of the field's rendering of every eighth frame."""
    errors = (
        field.render(t, size=store.size)[0].cpu().numpy() - store.frames[t] / np.float32(255)
        for t in range(0, store.num_frames, 8)
        if field.covers(t)
    )
    return float(-10 * np.log10(np.mean([np.square(error).mean() for error in errors])))


def add_options(parser: argparse.ArgumentParser) -> None:
    """Add the options that select the variants, the query modes and the preprocessing."""
    parser.add_argument("--variants", nargs="+", choices=VARIANT_SETTINGS, default=VARIANT_SETTINGS)
    parser.add_argument("--modes", nargs="+", choices=get_args(Mode), default=["strided"])
    parser.add_argument(
        "--preprocessed",
        type=Path,
        help="output folder of `omni benchmark`, whose flow and cached long tracks are used",
    )


if __name__ == "__main__":
    columns = (*METRICS, *(f"field {name}" for name in METRICS), "psnr", "cpu seconds")
    run_benchmark(
        __doc__, score_clip, ("mode", "method"), columns, config="cpu", add_options=add_options
    )
