"""Ablation of the fit and of the read-out: the same clips and flows without each part.

    python benchmarks/ablation.py --data ../shared/data/synthetic/dev --config cpu -o ablation.json

Every variant of the fit is scored fused with chains, by the field alone (`field ...`), and by the
pictures that it renders (`psnr`, dB, every eighth frame). `hidden` is the median distance in pixels
at 256 x 256 between a point and where it truly is, while another surface occludes it, `field
median` that of the field from points that are seen.

`free-form` replaces the inverse of the bijections by networks of their own, so that nothing
guarantees that mapping there and back is the identity. It exists here alone. `fitted frames` and
`omitted frames` both score (delta_avg alone) a fit to every second frame: at the frames that were
fitted, and half way between them.
"""

import argparse
import contextlib
import dataclasses
from collections.abc import Iterator

import numpy as np
from runner import Row, compare, fitted, prepared
from torch import Tensor

import omni.field.model.field
from omni.config import Config, load_config
from omni.evaluation.datasets import Clip
from omni.evaluation.metrics import THRESHOLDS_PX, delta, evaluate, sample_queries
from omni.field.model.bijection import RealNVP
from omni.geometry.coords import inside, rescale
from omni.io.tracks.api import Tracks
from omni.pipeline.loading import open_preprocessed
from omni.pipeline.run import Run
from omni.tracking.predictor import TrackPredictor

SETTINGS = {
    "full": [],
    "no photometric": ["loss.photometric.weight=0", "loss.constancy.weight=0"],
    "no constancy": ["loss.constancy.weight=0"],
    "no mining": ["sampling.mining=0"],
    "no layers": ["model.planes=0"],
    "no chains": ["sampling.tracks=0"],
    "free-form": [],
}
CHAINS = "chains alone"
HALF_RATE = ("fitted frames", "omitted frames")
VARIANTS = (*SETTINGS, CHAINS, *HALF_RATE)
SHOWN = ("AJ", "delta_avg", "OA", "TC", "hidden")
FIELD = ("field AJ", "field delta_avg", "field OA", "field hidden", "field median", "psnr")
SMALL = (256, 256)


class FreeForm(RealNVP):
    """A mapping whose inverse is another one of the same size, fitted along with it."""

    def __init__(self, code, *args, **kwargs):
        super().__init__(code, *args, **kwargs)
        self.back = RealNVP(code, *args, **kwargs)

    def embed(self, times: Tensor) -> list[Tensor]:
        """Of both networks, one after the other."""
        return super().embed(times) + self.back.embed(times)

    def forward(self, points: Tensor, embedding: list[Tensor]) -> tuple[Tensor, Tensor]:
        """Local to canonical."""
        return super().forward(points, embedding[: len(self.couplings)])

    def inverse(self, points: Tensor, embedding: list[Tensor]) -> tuple[Tensor, Tensor]:
        """Canonical to local, by the other network, forwards."""
        return self.back(points, embedding[len(self.couplings) :])


def score(clip: Clip, config: Config, options: argparse.Namespace) -> Iterator[Row]:
    """Scores of every variant."""
    for variant in options.variants:
        if variant in HALF_RATE:
            found = half_rate(clip, variant, options, config)
        elif variant == CHAINS:
            store = open_preprocessed(prepared(clip, options.runs, config)).store
            predictor = TrackPredictor(store, None, config.output.chunk, settings=config.tracking)
            found = scores(predictor.tracks(points_of(clip)), clip)
        else:
            run = fit(clip, variant, options, load_config(config, SETTINGS[variant]))
            predictor = run.predictor
            found = scores(predictor.tracks(points_of(clip)), clip) | {"psnr": psnr(predictor)}
            alone = scores(run.tracks(points_of(clip), source="field"), clip)
            found |= {f"field {name}": value for name, value in alone.items()}
        yield {"method": variant, **found}


def points_of(clip: Clip) -> np.ndarray:
    """The queries `(N, 3)` of a clip, t y x."""
    return sample_queries(clip.truth, "given").query_points.astype(np.float32)


def scores(tracks: Tracks, clip: Clip) -> Row:
    """Metrics of TAP-Vid, TC, and median distances: `median` where a point is seen, `hidden` where
    it is not; None where that never is.
    """
    truth = sample_queries(clip.truth, "given")
    places = (rescale(one.tracks, one.size, SMALL) for one in (tracks, truth))
    distance = np.linalg.norm(np.subtract(*places), axis=-1)
    known = truth.annotated & inside(np.nan_to_num(truth.tracks, nan=-1), truth.size)
    groups = {"hidden": known & ~truth.visible, "median": known & truth.visible}
    medians = {n: float(np.median(distance[g])) if g.any() else None for n, g in groups.items()}
    return {**evaluate(tracks, clip.truth, "given"), **medians}


def psnr(predictor: TrackPredictor) -> float:
    """Peak signal-to-noise ratio (dB) of every eighth frame as the field renders it."""
    assert predictor.field_predictor is not None
    square = []
    for t in range(0, predictor.num_frames, 8):
        color, _ = predictor.field_predictor.render(t)
        square.append(np.square(color - predictor.frames[t] / np.float32(255)).mean())
    return float(-10 * np.log10(np.mean(square)))


def fit(clip: Clip, variant: str, options: argparse.Namespace, config: Config) -> Run:
    """Fit a variant, or open its cached run."""
    free = variant == "free-form"
    with free_form() if free else contextlib.nullcontext():
        return fitted(clip, options.runs, config, variant if free else "")


@contextlib.contextmanager
def free_form() -> Iterator[None]:
    """Fields made inside have a `FreeForm` in place of their bijections."""
    before, omni.field.model.field.RealNVP = omni.field.model.field.RealNVP, FreeForm
    try:
        yield
    finally:
        omni.field.model.field.RealNVP = before


def half_rate(clip: Clip, variant: str, options: argparse.Namespace, config: Config) -> Row:
    """delta_avg of a fit to every second frame, at those frames or between them."""
    data = dataclasses.replace(config.data, stride=2)
    predictor = fit(clip, variant, options, dataclasses.replace(config, data=data)).predictor
    truth = clip.truth
    points = points_of(clip)
    rows = points[:, 0] % 2 == 0
    frames = np.arange(variant == "omitted frames", 2 * predictor.num_frames - 1, 2)
    halved = points[rows] / np.array([2, 1, 1], np.float32)
    found = predictor.tracks(halved, frames / 2).tracks
    found = rescale(found, predictor.video_size, SMALL)
    true = rescale(truth.tracks[rows][:, frames], truth.size, SMALL)
    visible = truth.visible[rows][:, frames]
    scored = truth.annotated[rows][:, frames] & (frames != points[rows, :1])
    shares = [delta(found, true, visible, scored, distance) for distance in THRESHOLDS_PX]
    return {"delta_avg": float(np.mean(shares))}


def add_options(parser: argparse.ArgumentParser) -> None:
    """What is fitted."""
    parser.add_argument("--variants", nargs="+", choices=VARIANTS, default=VARIANTS)


if __name__ == "__main__":
    compare(__doc__, score, ("method",), (*SHOWN, *FIELD), config="cpu", add_options=add_options)
