"""Measure what thresholds of sigma and confidence keep on DAVIS, and cross-validate sigma.

    python -m benchmarks.thresholds --data DATA

It uses the cached runs of `make accuracy`, and writes benchmarks/results/thresholds.json.

`REAL_SIGMA_FACTOR` and `REAL_SIGMA_EXPONENT` of `omni.tracking.errors.verdict` are chosen on these
clips. The cross-validation chooses them again without each clip, relative to their present values,
and scores that clip. Lengths are in pixels at 256 rows.
"""

import itertools
from collections.abc import Sequence
from typing import NamedTuple

import numpy as np

from benchmarks.accuracy.clips import locate_truth
from benchmarks.accuracy.command import make_parser, make_workspace, require_networks, run_command
from benchmarks.accuracy.measures import REFERENCE_ROWS
from benchmarks.accuracy.suites import select_suites
from benchmarks.accuracy.variants import Checkout, Job, Variant, track_suites
from benchmarks.record import REPO, format_markdown, write_record
from omni.evaluation.metrics import compute_sigma_loss, sample_queries, scored_frames
from omni.evaluation.truth import load_truth
from omni.io.tracks.api import Tracks

MIN_CONFIDENCES = 0.5, 0.9
MAX_SIGMAS_PX = 8, 4, 2, 1
FACTORS = np.geomspace(0.5, 2, 15)
EXPONENTS = np.linspace(0.7, 1.3, 13)


class Positions(NamedTuple):
    """The scored positions (K,) of a clip that are truly visible."""

    error: np.ndarray
    sigma: np.ndarray
    confidence: np.ndarray
    visible: np.ndarray


def read_positions(job: Job) -> Positions:
    """Compare the sparse tracks of a finished job with its ground truth."""
    row = next(row for row in job.read_rows() if row["method"] == "optimize")
    tracks = Tracks.load(job.out / row["tracks"])
    truth = sample_queries(load_truth(locate_truth(job.dataset)), row["mode"])
    scored = scored_frames(truth.query_points, truth.visible.shape[1], row["mode"]) & truth.known
    scale = REFERENCE_ROWS / truth.size[0]
    error = scale * np.linalg.norm(tracks.tracks - truth.tracks, axis=-1)
    arrays = error, scale * tracks.sigma, tracks.confidence, tracks.visible
    return Positions(*(values[scored] for values in arrays))


def score_thresholds(clips: Sequence[Positions]) -> list[dict[str, object]]:
    """Return for each filter the share of all positions that it keeps, and their errors."""
    error, sigma, confidence, visible = map(np.concatenate, zip(*clips, strict=True))
    filters = {"visible": visible}
    filters |= {f"confidence >= {limit}": confidence >= limit for limit in MIN_CONFIDENCES}
    filters |= {f"sigma <= {limit}": sigma <= limit for limit in MAX_SIGMAS_PX}
    return [
        {
            "filter": name,
            "kept (%)": round(100 * float(np.mean(visible & passes))),
            "median (px)": round(float(np.median(error[visible & passes])), 1),
            "90% (px)": round(float(np.quantile(error[visible & passes], 0.9)), 1),
            "beyond 8 px (%)": round(100 * float(np.mean(error[visible & passes] > 8)), 1),
        }
        for name, passes in filters.items()
    ]


def cross_validate(clips: Sequence[Positions]) -> dict[str, float]:
    """Return the mean loss and coverage of clips, each calibrated on the others."""

    def score(clip: Positions, factor: float, exponent: float) -> tuple[float, float]:
        sigma = factor * clip.sigma**exponent
        return compute_sigma_loss(clip.error, sigma).mean(), 100 * np.mean(clip.error < 2 * sigma)

    choices = list(itertools.product(FACTORS, EXPONENTS))
    scores = np.array([[score(clip, *choice) for choice in choices] for clip in clips])
    losses = scores[..., 0]
    best = (losses.sum(0) - losses).argmin(1)
    loss, coverage = scores[np.arange(len(clips)), best].mean(0).round(1).tolist()
    return {"sigma loss": loss, "within 2 sigma": coverage}


def main() -> int:
    """Track the clips unless they are cached, and print and record the figures."""
    options = make_parser("python -m benchmarks.thresholds", __doc__).parse_args()
    require_networks()
    variant = Variant(Checkout.open_current())
    jobs = track_suites(select_suites(["davis"]), [variant], make_workspace(options))
    clips = list(map(read_positions, jobs))
    rows = score_thresholds(clips)
    validated = cross_validate(clips)
    print(format_markdown(list(rows[0]), [list(row.values()) for row in rows]))
    print(f"Cross-validated: {validated}")
    write_record(REPO / "benchmarks/results/thresholds.json", rows, cross_validated=validated)
    return 0


if __name__ == "__main__":
    run_command("thresholds", main)
