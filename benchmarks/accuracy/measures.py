"""Score the tracks of one clip. docs/benchmark.md defines the measures.

Every score consists of sums, so that those of several clips or objects can be pooled.

Shapes: N queries, T frames.
"""

import math
from collections.abc import Callable, Sequence
from dataclasses import dataclass, replace
from pathlib import Path
from typing import NamedTuple

import numpy as np

from benchmarks.accuracy.clips import Clip, locate_truth
from omni.evaluation.choices import Mode
from omni.evaluation.metrics import (
    THRESHOLDS_PX,
    compute_sigma_loss,
    evaluate,
    sample_queries,
    scored_frames,
)
from omni.evaluation.truth import Truth, load_truth
from omni.geometry.coords import rescale
from omni.io.tracks.api import Tracks

__all__ = [
    "ERRORS",
    "FAULTS",
    "LENGTHS",
    "RELATIVE",
    "SIGMA_MEASURES",
    "Median",
    "Prediction",
    "Ratio",
    "Score",
    "Scorer",
    "Scores",
    "find_confidently_wrong",
    "pool",
    "score_keypoints",
    "score_last_frame",
    "score_sigma",
    "score_tracks",
]

REFERENCE_ROWS = 256
"""Frame height at which sigma and the default tolerance are stated."""

TOLERANCE_PX = 2
"""Error that is never confidently wrong, unless a clip has a tolerance of its own."""

TOLERANCE_SIGMAS = 4
"""Error that is never confidently wrong, in multiples of the reported sigma."""

LENGTHS = "TC", "median px", "p90 px", "median sigma"
"""The measures in pixels. Except for the loss of sigma, all others are percentages."""

RELATIVE = *LENGTHS, "sigma loss"
"""The measures whose tolerances are percentages of their values."""

SIGMA_MEASURES = "sigma loss", "within 2 sigma", "confidently wrong", "median sigma"
"""The measures of `score_sigma`, which every suite reports."""

MEDIAN_BINS = np.geomspace(1e-3, 1e3, 4000)
"""Edges of the bins in which lengths are counted, which are 0.35% apart."""

ERRORS = *RELATIVE, "confidently wrong", "astray", "hidden ends", "visible while covered"
"""The measures for which lower is better."""

_FRACTIONS = "AJ", "delta_avg", "OA", "delta_reappeared", "delta_occluded", "delta_3px"
"""The scores of `evaluate` that are reported under the same name."""


class Ratio(NamedTuple):
    """A score, as two numbers or as two arrays with one entry per distance threshold."""

    numerator: float | np.ndarray
    denominator: float | np.ndarray = 1.0

    @classmethod
    def from_flags(cls, flags: np.ndarray) -> Ratio:
        """Return the percentage of true flags."""
        return cls(100.0 * flags.sum(), flags.size)

    @property
    def value(self) -> float:
        """The quotient, averaged over the thresholds; NaN if nothing was scored."""
        if not np.all(self.denominator):
            return math.nan
        return float(np.mean(np.divide(self.numerator, self.denominator)))


class Median(NamedTuple):
    """A median, as the `counts` of the lengths in `MEDIAN_BINS`, which can be pooled."""

    counts: np.ndarray

    @classmethod
    def from_values(cls, values: np.ndarray) -> Median:
        """Count the finite ones among some lengths in pixels."""
        finite = values[np.isfinite(values)].clip(MEDIAN_BINS[0], MEDIAN_BINS[-1])
        return cls(np.histogram(finite, MEDIAN_BINS)[0])

    @property
    def value(self) -> float:
        """The median; NaN if nothing was counted."""
        totals = self.counts.cumsum()
        return float(MEDIAN_BINS[totals.searchsorted(totals[-1] / 2)]) if totals[-1] else math.nan


Score = Ratio | Median


def pool(scores: Sequence[Score]) -> Score:
    """Return the score of several clips or objects together."""
    return type(scores[0])(*map(sum, zip(*scores, strict=True))) if scores else Ratio(0, 0)


@dataclass(frozen=True)
class Prediction:
    """The `tracks` of the queries of a `mode`, in a `clip` that is prepared as a `dataset`."""

    tracks: Tracks
    clip: Clip
    dataset: Path
    mode: Mode

    def load_truth(self) -> Truth:
        """Read the ground truth of the clip, which `sample_queries` turns into that of the mode."""
        return load_truth(locate_truth(self.dataset))


Scores = dict[str, dict[str, Score]]
"""The scores of a clip by part and measure. A clip that has no parts is its own only part."""

Scorer = Callable[[Prediction], Scores]


def find_confidently_wrong(
    visible: np.ndarray,
    error: np.ndarray,
    sigma: np.ndarray,
    tolerance: float | np.ndarray = TOLERANCE_PX,
) -> np.ndarray:
    """Return a mask of the visible positions whose error exceeds both tolerances."""
    return visible & (error >= tolerance) & (error > TOLERANCE_SIGMAS * sigma)


def score_sigma(
    error: np.ndarray,
    sigma: np.ndarray,
    is_claimed: np.ndarray,
    is_seen: np.ndarray,
    is_lost: np.ndarray,
    tolerance: float | np.ndarray = TOLERANCE_PX,
) -> dict[str, Score]:
    """Score the size and the honesty of sigma at K positions, unless a method has none.

    Args:
        error: (K,) distances from the truth, at `REFERENCE_ROWS`.
        sigma: (K,) reported sigmas, likewise.
        is_claimed: (K,) reported visibility.
        is_seen: (K,) true visibility.
        is_lost: (K,) mask of the positions that are reported as lost, which the median leaves out.
        tolerance: Error that is never confidently wrong.
    """
    if np.isnan(sigma).all():
        return {}
    is_wrong = find_confidently_wrong(is_claimed, error, sigma, tolerance)
    loss = compute_sigma_loss(error[is_seen], sigma[is_seen])
    return {
        "sigma loss": Ratio(loss.sum(), loss.size),
        "within 2 sigma": Ratio.from_flags((error < 2 * sigma)[is_seen]),
        "confidently wrong": Ratio.from_flags(is_wrong),
        "median sigma": Median.from_values(sigma[is_seen & ~is_lost]),
    }


def score_tracks(prediction: Prediction) -> Scores:
    """Score all frames with the metrics of TAP-Vid."""
    whole_truth = prediction.load_truth()
    metrics = evaluate(prediction.tracks, whole_truth, prediction.mode)
    fractions = {name: metrics[name] for name in _FRACTIONS}
    lengths = {"TC": metrics["TC"], "median px": metrics["median_px"], "p90 px": metrics["p90_px"]}
    scores = {name: Ratio(100 * value) for name, value in fractions.items() if value is not None}
    scores |= {name: Ratio(value) for name, value in lengths.items() if value is not None}

    truth = sample_queries(whole_truth, prediction.mode)
    scored = scored_frames(truth.query_points, truth.visible.shape[1], prediction.mode)
    return {prediction.clip.name: scores | _score_sigma(prediction.tracks, truth, scored)}


def score_last_frame(prediction: Prediction) -> Scores:
    """Score the last frame with the metrics of TAP-Vid, as counts, because it has few points."""
    tracks = prediction.tracks
    truth = sample_queries(prediction.load_truth(), prediction.mode)
    scored = truth.annotated.copy()
    scored[:, :-1] = False

    offset = rescale(tracks.tracks[scored] - truth.tracks[scored], truth.size, (256, 256))
    visible = truth.visible[scored]
    claimed = tracks.visible[scored]
    is_right = visible & (np.linalg.norm(offset, axis=-1) < np.array(THRESHOLDS_PX)[:, None])
    true_positives = (claimed & is_right).sum(1)
    false_positives = (claimed & ~is_right).sum(1)
    scores = {
        "AJ": Ratio(100.0 * true_positives, visible.sum() + false_positives),
        "delta_avg": Ratio(100.0 * is_right.sum(1).mean(), visible.sum()),
        "OA": Ratio.from_flags(claimed == visible),
        "hidden ends": Ratio.from_flags(~claimed[visible]),
    }
    return {prediction.clip.name: scores | _score_sigma(tracks, truth, scored)}


def score_keypoints(prediction: Prediction) -> Scores:
    """Score a few annotated points by a tolerance that suits their annotation.

    Source of the default tolerances: BADJA (Biggs et al. 2018), and DyCheck (Gao et al. 2022).
    """
    tracks = prediction.tracks
    clip = prediction.clip
    truth = prediction.load_truth()
    if clip.tolerance_px is not None:
        tolerance = clip.tolerance_px
    elif truth.mask_area is not None:
        tolerance = 0.2 * np.sqrt(truth.mask_area)
    else:
        tolerance = 0.05 * max(truth.size)

    error = np.linalg.norm(tracks.tracks - truth.tracks, axis=-1)
    within = error < tolerance
    flags = {
        "within": within,
        "followed": within & tracks.visible,
        "astray": ~within & tracks.visible,
        "delta_3px": error < 3,
    }
    scored = truth.known & scored_frames(truth.query_points, error.shape[1], "given")

    parts = {f"{clip.name} {name}": rows for name, rows in clip.parts.items()}
    scores = {}
    for part, rows in (parts or {clip.name: range(len(error))}).items():
        own = scored & np.isin(np.arange(len(error)), rows)[:, None]
        scores[part] = {name: Ratio.from_flags(values[own]) for name, values in flags.items()}
        scores[part] |= _score_sigma(tracks, truth, own, tolerance)
    return scores


def _score_sigma(
    tracks: Tracks, truth: Truth, scored: np.ndarray, tolerance_px: float | np.ndarray | None = None
) -> dict[str, Score]:
    """Apply `score_sigma` to the positions `scored` (N, T), with a tolerance in their pixels."""
    scale = REFERENCE_ROWS / truth.size[0]
    error = scale * np.linalg.norm(tracks.tracks - truth.tracks, axis=-1)
    located = scored & truth.annotated & np.isfinite(error)
    tolerance = TOLERANCE_PX if tolerance_px is None else scale * tolerance_px
    arrays = error, scale * tracks.sigma.astype(float), tracks.visible, truth.visible, tracks.lost
    return score_sigma(*(values[located] for values in np.broadcast_arrays(*arrays, tolerance)))


def _shift(tracks: Tracks, distance_px: float) -> Tracks:
    """Move all positions but the queries to the right, by a distance at REFERENCE_ROWS."""
    is_moved = scored_frames(tracks.query_points, tracks.tracks.shape[1], "given")
    step = np.float32([distance_px * tracks.size[0] / REFERENCE_ROWS, 0])
    return replace(tracks, tracks=tracks.tracks + is_moved[..., None] * step)


FAULTS: dict[str, Callable[[Tracks], Tracks]] = {
    "shift by 4 px": lambda tracks: _shift(tracks, 4),
    "shift by 32 px": lambda tracks: _shift(tracks, 32),
    "doubled sigma": lambda tracks: replace(tracks, sigma=2 * tracks.sigma),
}
"""Ways to damage saved tracks, by which a gate proves that it can fail."""
