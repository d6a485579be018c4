"""Measure the contribution of each part of the fit by disabling it.

    python benchmarks/ablation.py --data DATASET --config cpu -o ablation.json

Each variant is scored with the complete tracker, with the field alone (columns `field ...`), and by
the PSNR of its rendering of every eighth frame.
"""

import argparse
from collections.abc import Iterator

import numpy as np
from runner import Row, preprocess_clip, run_benchmark

from omni.config import Config, load_config
from omni.evaluation.datasets import Clip
from omni.evaluation.metrics import evaluate, sample_queries
from omni.pipeline.run import Run
from omni.pipeline.stages import fit
from omni.tracking.field_predictor import FieldPredictor

VARIANT_SETTINGS = {
    "no fit": None,
    "full": [],
    "frozen opacity": ["optim.lr_density=0"],
    "no photometric": ["loss.photometric=0"],
    "no flow": ["loss.flow=0"],
    "no acceleration": ["loss.acceleration=0"],
    "no bending": ["loss.bending=0"],
    "no distortion": ["loss.distortion=0"],
    "no opacity variation": ["loss.opacity_variation=0"],
    "no mining": ["sampling.mining=0"],
}
METRICS = ("AJ", "delta_occluded")


def score_clip(clip: Clip, config: Config, options: argparse.Namespace) -> Iterator[Row]:
    """Yield one row of metrics per variant. All share one run, and so its supervising tracks."""
    folder = preprocess_clip(clip, options.runs, config)
    for variant in options.variants:
        settings = VARIANT_SETTINGS[variant]
        if settings is None:
            yield {"method": variant, **score_tracks(Run(folder, config).without_fit(), clip)}
            continue
        run = Run(folder, load_config(config, settings))
        fit(run)
        assert run.predictor.field_predictor is not None
        alone = {f"field {k}": v for k, v in score_tracks(run.with_source("field"), clip).items()}
        psnr = compute_psnr(run.predictor.field_predictor)
        yield {"method": variant, **score_tracks(run, clip), **alone, "psnr": psnr}


def score_tracks(run: Run, clip: Clip) -> Row:
    """Track the given queries of a clip, and compute `METRICS`."""
    tracks = run.tracks(sample_queries(clip.truth, "given").query_points)
    scores = evaluate(tracks, clip.truth, "given")
    return {name: scores[name] for name in METRICS}


def compute_psnr(predictor: FieldPredictor) -> float:
    """Compute the PSNR, in dB, of the field's rendering of every eighth frame."""
    squared_errors = [
        np.square(predictor.render(t)[0] - predictor.frames[t] / np.float32(255)).mean()
        for t in range(0, predictor.num_frames, 8)
    ]
    return float(-10 * np.log10(np.mean(squared_errors)))


def add_options(parser: argparse.ArgumentParser) -> None:
    """Add the option that selects variants."""
    parser.add_argument("--variants", nargs="+", choices=VARIANT_SETTINGS, default=VARIANT_SETTINGS)


if __name__ == "__main__":
    columns = (*METRICS, *(f"field {name}" for name in METRICS), "psnr")
    run_benchmark(__doc__, score_clip, ("method",), columns, config="cpu", add_options=add_options)
