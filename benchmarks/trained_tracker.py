"""Measure what `optimize` gains from another tracker, on queries that this tracker never saw.

    python benchmarks/trained_tracker.py -o trained_tracker.json

The trackers are stand-ins. `noisy` returns the ground truth with 1 px of noise per axis, and random
positions for 5% of it. `random` returns random walks that start at the queries.
"""

import argparse
from collections.abc import Iterator

import numpy as np
from runner import GeneratedClip, Row, fit_clip, run_benchmark

from omni.config import Config
from omni.correspondences.imported.external_tracker import TrackerFunction
from omni.errors import OmniError
from omni.evaluation.datasets import Clip
from omni.evaluation.metrics import evaluate
from scripts.synthetic.clip import SyntheticClip

NOISE_PX = 1.0
OUTLIER_FRACTION = 0.05
RANDOM_STEP_PX = 5.0
METRICS = "AJ", "delta_avg", "OA"


def make_trackers(scene: SyntheticClip) -> dict[str, TrackerFunction | None]:
    """Return the stand-ins for a scene by name."""
    rng = np.random.default_rng(0)

    def noisy(video: np.ndarray, queries: np.ndarray) -> tuple[np.ndarray, np.ndarray]:
        scale = np.divide(video.shape[1:3], scene.size)
        tracks, visible = scene.track(queries / [1, *scale])
        tracks += rng.normal(0, NOISE_PX, tracks.shape)
        outliers = rng.random(visible.shape) < OUTLIER_FRACTION
        tracks[outliers] = rng.random((outliers.sum(), 2)) * scene.size[::-1]
        return tracks * scale[::-1], visible

    def random(video: np.ndarray, queries: np.ndarray) -> tuple[np.ndarray, np.ndarray]:
        walks = rng.normal(0, RANDOM_STEP_PX, (len(queries), len(video), 2)).cumsum(1)
        start = queries[:, :0:-1] - walks[np.arange(len(queries)), queries[:, 0].astype(int)]
        return walks + start[:, None], np.ones(walks.shape[:2], bool)

    return {"none": None, "noisy": noisy, "random": random}


def score_clip(clip: Clip, config: Config, options: argparse.Namespace) -> Iterator[Row]:
    """Yield the scores of the fused tracks and of the field alone with each tracker."""
    if not isinstance(clip, GeneratedClip):
        raise OmniError("the stand-ins need ground truth for any query: use --scenes, not --data")
    for name, tracker in make_trackers(clip.scene).items():
        try:
            run = fit_clip(clip, options.runs, config, tracker)
        except OmniError as error:
            yield {"tracker": name, "source": "refused", "message": str(error)}
            continue
        for source in ("fused", "field"):
            scores = evaluate(
                run.tracks(clip.truth.query_points, source=source), clip.truth, "given"
            )
            yield {"tracker": name, "source": source, **{key: scores[key] for key in METRICS}}


if __name__ == "__main__":
    run_benchmark(
        __doc__,
        score_clip,
        ["tracker", "source"],
        METRICS,
        config="cpu",
        scenes=["shake", "blocks"],
    )
