"""Measure the contribution of each part of the fit by disabling it.

    python benchmarks/ablation.py --data DATASET --config cpu -o ablation.json

Each variant is scored with the complete tracker, with the field alone (columns `field ...`), and by
the PSNR of its renderings. `occluded error` and `visible error` are median position errors in
pixels at 256 x 256.

`free-form` replaces the analytic inverse of the bijections with a separate network. `fitted frames`
and `omitted frames` fit every second frame, and score those frames or the ones between them.
"""

import argparse
import contextlib
import dataclasses
from collections.abc import Iterator

import numpy as np
from runner import Row, fit_clip, preprocess_clip, run_benchmark
from torch import Tensor

import omni.field.model.field
from omni.config import Config, load_config
from omni.evaluation.datasets import Clip
from omni.evaluation.metrics import THRESHOLDS_PX, evaluate, position_accuracy, sample_queries
from omni.field.model.bijection import RealNVP
from omni.geometry.coords import inside, rescale
from omni.io.tracks.api import Tracks
from omni.pipeline.loading import open_preprocessed
from omni.pipeline.run import Run
from omni.tracking.predictor import TrackPredictor

VARIANT_SETTINGS = {
    "full": [],
    "no photometric": ["loss.photometric.weight=0", "loss.constancy.weight=0"],
    "no constancy": ["loss.constancy.weight=0"],
    "no mining": ["sampling.mining=0"],
    "no layers": ["model.planes=0"],
    "no chains": ["sampling.tracks=0"],
    "free-form": [],
}
NO_FIT_VARIANT = "chains alone"
HALF_RATE_VARIANTS = ("fitted frames", "omitted frames")
VARIANTS = (*VARIANT_SETTINGS, NO_FIT_VARIANT, *HALF_RATE_VARIANTS)
TRACKER_COLUMNS = ("AJ", "delta_avg", "OA", "TC", "occluded error")
FIELD_COLUMNS = (
    "field AJ",
    "field delta_avg",
    "field OA",
    "field occluded error",
    "field visible error",
    "psnr",
)
EVALUATION_SIZE = (256, 256)


class FreeForm(RealNVP):
    """A mapping whose inverse is a separately trained network of the same size."""

    def __init__(self, code, *args, **kwargs):
        super().__init__(code, *args, **kwargs)
        self.inverse_network = RealNVP(code, *args, **kwargs)

    def embed(self, times: Tensor) -> list[Tensor]:
        """Concatenate the time embeddings of both networks."""
        return super().embed(times) + self.inverse_network.embed(times)

    def forward(self, points: Tensor, embedding: list[Tensor]) -> tuple[Tensor, Tensor]:
        """Map local points to canonical space."""
        return super().forward(points, embedding[: len(self.couplings)])

    def inverse(self, points: Tensor, embedding: list[Tensor]) -> tuple[Tensor, Tensor]:
        """Map canonical points to local space with the second network."""
        return self.inverse_network(points, embedding[len(self.couplings) :])


def score_clip(clip: Clip, config: Config, options: argparse.Namespace) -> Iterator[Row]:
    """Yield one row of metrics per variant."""
    for variant in options.variants:
        if variant in HALF_RATE_VARIANTS:
            metrics = score_half_rate(clip, variant, options, config)
        elif variant == NO_FIT_VARIANT:
            store = open_preprocessed(preprocess_clip(clip, options.runs, config)).store
            predictor = TrackPredictor(store, None, config.output.chunk, settings=config.tracking)
            metrics = score_tracks(predictor.tracks(get_queries(clip)), clip)
        else:
            run = fit_variant(
                clip, variant, options, load_config(config, VARIANT_SETTINGS[variant])
            )
            predictor = run.predictor
            metrics = score_tracks(predictor.tracks(get_queries(clip)), clip) | {
                "psnr": compute_psnr(predictor)
            }
            field_metrics = score_tracks(run.tracks(get_queries(clip), source="field"), clip)
            metrics |= {f"field {name}": value for name, value in field_metrics.items()}
        yield {"method": variant, **metrics}


def get_queries(clip: Clip) -> np.ndarray:
    """Return the ground-truth queries (N, 3) of a clip as (t, y, x)."""
    return sample_queries(clip.truth, "given").query_points.astype(np.float32)


def score_tracks(tracks: Tracks, clip: Clip) -> Row:
    """Compute the tracking metrics, and the median errors of visible and of occluded points."""
    truth = sample_queries(clip.truth, "given")
    positions = (rescale(source.tracks, source.size, EVALUATION_SIZE) for source in (tracks, truth))
    distance = np.linalg.norm(np.subtract(*positions), axis=-1)
    known = truth.annotated & inside(np.nan_to_num(truth.tracks, nan=-1), truth.size)
    groups = {"occluded error": known & ~truth.visible, "visible error": known & truth.visible}
    medians = {
        name: float(np.median(distance[mask])) if mask.any() else None
        for name, mask in groups.items()
    }
    return {**evaluate(tracks, clip.truth, "given"), **medians}


def compute_psnr(predictor: TrackPredictor) -> float:
    """Compute the PSNR, in dB, of the field's rendering of every eighth frame."""
    assert predictor.field_predictor is not None
    squared_errors = []
    for t in range(0, predictor.num_frames, 8):
        color, _ = predictor.field_predictor.render(t)
        squared_errors.append(np.square(color - predictor.frames[t] / np.float32(255)).mean())
    return float(-10 * np.log10(np.mean(squared_errors)))


def fit_variant(clip: Clip, variant: str, options: argparse.Namespace, config: Config) -> Run:
    """Fit a variant, or open its cached run."""
    free = variant == "free-form"
    with use_free_form() if free else contextlib.nullcontext():
        return fit_clip(clip, options.runs, config, variant if free else "")


@contextlib.contextmanager
def use_free_form() -> Iterator[None]:
    """Make new fields use `FreeForm` instead of `RealNVP` within this context."""
    original, omni.field.model.field.RealNVP = omni.field.model.field.RealNVP, FreeForm
    try:
        yield
    finally:
        omni.field.model.field.RealNVP = original


def score_half_rate(clip: Clip, variant: str, options: argparse.Namespace, config: Config) -> Row:
    """Fit every second frame, and compute delta_avg at or between the fitted frames."""
    data = dataclasses.replace(config.data, stride=2)
    predictor = fit_variant(
        clip, variant, options, dataclasses.replace(config, data=data)
    ).predictor
    truth = clip.truth
    points = get_queries(clip)
    rows = points[:, 0] % 2 == 0
    frames = np.arange(variant == "omitted frames", 2 * predictor.num_frames - 1, 2)
    halved = points[rows] / np.array([2, 1, 1], np.float32)
    predicted = predictor.tracks(halved, frames / 2).tracks
    predicted = rescale(predicted, predictor.video_size, EVALUATION_SIZE)
    true = rescale(truth.tracks[rows][:, frames], truth.size, EVALUATION_SIZE)
    visible = truth.visible[rows][:, frames]
    scored = truth.annotated[rows][:, frames] & (frames != points[rows, :1])
    accuracies = [
        position_accuracy(predicted, true, visible, scored, distance) for distance in THRESHOLDS_PX
    ]
    return {"delta_avg": float(np.mean(accuracies))}


def add_options(parser: argparse.ArgumentParser) -> None:
    """Add the option that selects variants."""
    parser.add_argument("--variants", nargs="+", choices=VARIANTS, default=VARIANTS)


if __name__ == "__main__":
    run_benchmark(
        __doc__,
        score_clip,
        ("method",),
        (*TRACKER_COLUMNS, *FIELD_COLUMNS),
        config="cpu",
        add_options=add_options,
    )
