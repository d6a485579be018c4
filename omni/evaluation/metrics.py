"""Tracking metrics of TAP-Vid, OmniMotion and BADJA, and calibration metrics.

Accuracies are fractions in [0, 1]. A metric with no entries to average is None, never NaN. With N
queries and T frames, the common arguments are:

- `predicted`, `true`: (N, T, 2) positions (x, y), in the same unit as the distance threshold.
- `squared_error`: (N, T) squared distances between them, and NaN where the truth is unknown.
- `predicted_visible`, `visible`: (N, T) predicted and ground-truth visibility.
- `scored`: (N, T) mask of the entries to evaluate.

Sources: TAP-Vid (Doersch et al. 2022, section 3.2 and its reference code), OmniMotion (Wang et
al. 2023) for temporal coherence, BADJA (Biggs et al. 2018) as evaluated by PIPs for delta_seg.
"""

import dataclasses
from collections.abc import Collection
from typing import Any, get_args

import numpy as np

from omni.errors import OmniError
from omni.evaluation.choices import Mode
from omni.evaluation.scores import format_metric
from omni.evaluation.truth import Truth
from omni.geometry.coords import REFERENCE_SIDE_PX, inside, rescale
from omni.io.tracks.api import Tracks

__all__ = [
    "SIGMA_COVERAGE",
    "THRESHOLDS_PX",
    "compute_sigma_loss",
    "compute_tapvid_metrics",
    "evaluate",
    "format_scores",
    "jaccard",
    "occlusion_accuracy",
    "position_accuracy",
    "sample_queries",
    "scored_frames",
    "segment_delta",
    "sigma_calibration",
    "temporal_coherence",
    "visibility_calibration",
]

THRESHOLDS_PX = (1, 2, 4, 8, 16)
"""Distance thresholds of TAP-Vid, in pixels at 256 x 256."""

SIGMA_COVERAGE = 0.9
"""Fraction of the Euclidean errors that 2 sigma should cover."""

_ANNOTATION_ERROR_PX = 0.5
"""Added to errors and to their bounds in the loss of sigma, because no annotation is better."""

_EVALUATION_SIZE = (256, 256)
"""Frame size at which TAP-Vid measures distances."""

_QUERY_STRIDE_FRAMES = 5
"""Gap between the query frames of the `strided` mode."""

_NUM_CALIBRATION_BINS = 10
"""Number of probability bins of the expected calibration error."""

_QUERY_TOLERANCE_PX = 0.02
"""Difference up to which a predicted query matches a query of the ground truth."""


def evaluate(prediction: Tracks, truth: Truth, mode: Mode) -> dict[str, Any]:
    """Compute all metrics that the ground truth supports.

    `AJ`, `delta_avg`, `OA`, `TC`, and `delta_D` and `jaccard_D` for each threshold D, are computed
    at 256 x 256. `delta_3px` and `delta_seg` are computed at the ground-truth resolution, as are
    `median_px` and `p90_px`, two percentiles of the errors of the visible entries.

    `delta_reappeared` is `delta_avg` over visible entries that an occlusion or an exit from the
    frame separates from the query. `delta_occluded` is `delta_avg` over occluded entries inside the
    frame whose true position is known.

    Joint annotations (ground truth with `mask_area`) have unreliable visibility, so the metrics
    that evaluate occlusion are None for them. The calibration of `visibility` is also None for
    compact tracks, which have only flags.

    Args:
        prediction: Tracks of the queries of `sample_queries(truth, mode)`, in the same order.
        truth: Ground truth as returned by `load_truth`.
        mode: Query mode: `first`, `strided` or `given`.

    Returns:
        A JSON-serializable dict of these metrics, the calibration of `sigma` and `visibility`, the
            `mode`, and the numbers of `queries` and `scored` entries.

    Raises:
        OmniError: The mode is unknown, the queries or frames differ, or a predicted position
            is not finite.
    """
    truth = sample_queries(truth, mode)
    _check_prediction(prediction, truth, mode)
    scored = scored_frames(truth.query_points, truth.tracks.shape[1], mode) & truth.annotated
    native = rescale(prediction.tracks.astype(np.float64), prediction.size, truth.size)
    true = truth.tracks.astype(np.float64)
    scaled = rescale(native, truth.size, _EVALUATION_SIZE)
    scaled_true = rescale(true, truth.size, _EVALUATION_SIZE)
    result: dict[str, Any] = {"mode": mode, "queries": len(true), "scored": int(scored.sum())}
    result |= compute_tapvid_metrics(scaled, prediction.visible, scaled_true, truth.visible, scored)
    result["TC"] = temporal_coherence(scaled, scaled_true, truth.known)
    subsets = {
        "delta_reappeared": _find_reappeared(truth),
        "delta_occluded": ~truth.visible & inside(true, truth.size),
    }
    scaled_squared = _square_errors(scaled, scaled_true)
    for name, subset in subsets.items():
        deltas = [position_accuracy(scaled_squared, scored & subset, d) for d in THRESHOLDS_PX]
        result[name] = _average_scores(deltas)
    seen = scored & truth.visible
    native_squared = _square_errors(native, true)
    result["delta_3px"] = position_accuracy(native_squared, seen, 3.0)
    result["delta_seg"] = segment_delta(native_squared, seen, truth.mask_area)
    errors = np.sqrt(native_squared[seen])
    for name, percent in (("median_px", 50), ("p90_px", 90)):
        result[name] = float(np.percentile(errors, percent)) if len(errors) else None
    scale = REFERENCE_SIDE_PX / min(prediction.size)
    offsets = prediction.tracks - rescale(true, truth.size, prediction.size)
    result["sigma"] = sigma_calibration(
        scale * np.linalg.norm(offsets[seen], axis=-1), scale * prediction.sigma[seen].astype(float)
    )
    result["visibility"] = None
    if not prediction.compact:
        result["visibility"] = visibility_calibration(prediction.visibility, truth.visible, scored)
    if truth.mask_area is not None:
        unscored = ["AJ", "OA", "visibility", *subsets, *(f"jaccard_{d}" for d in THRESHOLDS_PX)]
        result |= dict.fromkeys(unscored)
    return result


def sample_queries(truth: Truth, mode: Mode) -> Truth:
    """Sample the queries of a mode, and return ground truth with one track per query.

    Raises:
        OmniError: The mode is unknown.

    Source: TAP-Vid's sample_queries_first and sample_queries_strided.
    """
    if mode not in get_args(Mode):
        raise OmniError(f"query mode {mode!r} is unknown: use one of {', '.join(get_args(Mode))}")
    if mode == "given":
        return truth
    if mode == "first":
        row = np.flatnonzero(truth.known.any(axis=1))
        frame = truth.known[row].argmax(axis=1)
    else:
        index, row = np.nonzero(truth.known[:, ::_QUERY_STRIDE_FRAMES].T)
        frame = index * _QUERY_STRIDE_FRAMES
    xy = truth.tracks[row, frame]
    return dataclasses.replace(
        truth,
        tracks=truth.tracks[row],
        visible=truth.visible[row],
        annotated=truth.annotated[row],
        query_points=np.column_stack([frame, xy[:, 1], xy[:, 0]]).astype(np.float32),
    )


def format_scores(scores: dict[str, Any]) -> str:
    """Format the output of `evaluate` as a text table, in percent except for TC (pixels)."""
    names = ("AJ", "delta_avg", "OA", "TC", "delta_seg", "delta_3px")
    values = [format_metric(name, scores[name]) for name in names]
    rows = [["", *names], ["", *values], ["within px", *map(str, THRESHOLDS_PX)]]
    for name in ("delta", "jaccard"):
        rows.append([name, *(format_metric(name, scores[f"{name}_{d}"]) for d in THRESHOLDS_PX)])
    lines = [f"mode {scores['mode']}: {scores['queries']} queries, {scores['scored']} entries"]
    lines += ["".join(f"{cell:>11}" for cell in row) for row in rows]
    sigma = scores["sigma"]
    visibility = scores["visibility"] or {"brier": None, "ece": None}
    brier = format_metric("brier", visibility["brier"])
    ece = format_metric("ece", visibility["ece"])
    coverage = format_metric("within_2", sigma["within_2"])
    loss = format_metric("loss", sigma["loss"])
    lines.append(f"sigma: {coverage} % within 2 ({100 * SIGMA_COVERAGE:.0f} expected), loss {loss}")
    lines.append(f"visibility: Brier {brier}, ECE {ece}")
    return "\n".join(lines)


def scored_frames(query_points: np.ndarray, num_frames: int, mode: Mode) -> np.ndarray:
    """Mark the frames (N, T) to score: those after the query in mode `first`, else all others."""
    frame = np.arange(num_frames)
    query = np.rint(query_points[:, :1])
    return frame > query if mode == "first" else frame != query


def compute_tapvid_metrics(
    predicted: np.ndarray,
    predicted_visible: np.ndarray,
    true: np.ndarray,
    visible: np.ndarray,
    scored: np.ndarray,
) -> dict[str, float | None]:
    """Compute AJ, delta_avg, OA and the per-threshold scores from positions at 256 x 256."""
    squared_error = _square_errors(predicted, true)
    deltas = {
        f"delta_{d}": position_accuracy(squared_error, scored & visible, d) for d in THRESHOLDS_PX
    }
    jaccards = {
        f"jaccard_{d}": jaccard(squared_error < d**2, predicted_visible, visible, scored)
        for d in THRESHOLDS_PX
    }
    return {
        "AJ": _average_scores(jaccards.values()),
        "delta_avg": _average_scores(deltas.values()),
        "OA": occlusion_accuracy(predicted_visible, visible, scored),
        **deltas,
        **jaccards,
    }


def occlusion_accuracy(
    predicted_visible: np.ndarray, visible: np.ndarray, scored: np.ndarray
) -> float | None:
    """Compute the fraction of scored entries whose visibility is predicted correctly."""
    return _mean_or_none((predicted_visible == visible)[scored])


def position_accuracy(
    squared_error: np.ndarray, scored: np.ndarray, distance: float | np.ndarray
) -> float | None:
    """Compute the fraction of scored entries with an error below `distance`.

    `distance` may be an array that broadcasts to (N, T).

    >>> position_accuracy(np.array([[9.0, 16.0]]), np.ones((1, 2), bool), 4.0)
    0.5
    """
    return _mean_or_none((squared_error < np.square(distance))[scored])


def jaccard(
    is_close: np.ndarray, predicted_visible: np.ndarray, visible: np.ndarray, scored: np.ndarray
) -> float | None:
    """Compute the Jaccard index: true positives / (visible entries + false positives).

    A true positive is visible, predicted so and in the (N, T) mask `is_close`; any other entry
    predicted visible is a false positive, so that a visible but misplaced one is charged twice.
    """
    correct = is_close & visible
    positive = scored & predicted_visible
    total = (scored & visible).sum() + (positive & ~correct).sum()
    return float((positive & correct).sum() / total) if total else None


def temporal_coherence(
    predicted: np.ndarray, true: np.ndarray, visible: np.ndarray
) -> float | None:
    """Compute the mean norm of the acceleration error, in the unit of the positions.

    The mean is over all triples of consecutive frames in which a point is truly visible.
    """
    error = predicted - true
    acceleration_error = error[:, 2:] - 2 * error[:, 1:-1] + error[:, :-2]
    triple = visible[:, 2:] & visible[:, 1:-1] & visible[:, :-2]
    return _mean_or_none(np.linalg.norm(acceleration_error[triple], axis=-1))


def segment_delta(
    squared_error: np.ndarray, scored: np.ndarray, mask_area: np.ndarray | None
) -> float | None:
    """Compute BADJA's delta_seg: the fraction of errors below `0.2 * sqrt(mask_area)`.

    `mask_area` (T,) is the object's area in pixels. Frames without a mask are ignored, and the
    result is None if there are no masks.
    """
    if mask_area is None:
        return None
    usable = scored & (mask_area > 0)
    return position_accuracy(squared_error, usable, 0.2 * np.sqrt(np.maximum(mask_area, 0)))


def sigma_calibration(error: np.ndarray, sigma: np.ndarray) -> dict[str, float | None]:
    """Compare Euclidean errors (K,) with their sigmas (K,), in pixels at a 256 px short side.

    Sigmas that are not finite are ignored.

    Returns:
        The fractions of the errors within one and two sigma, the mean of `error / sigma`, and the
            mean of `compute_sigma_loss`.
    """
    is_known = np.isfinite(sigma)
    ratio = error[is_known] / np.maximum(sigma[is_known], 1e-6)
    return {
        "within_1": _mean_or_none(ratio < 1),
        "within_2": _mean_or_none(ratio < 2),
        "mean_standardized_error": _mean_or_none(ratio),
        "loss": _mean_or_none(compute_sigma_loss(error[is_known], sigma[is_known])),
    }


def compute_sigma_loss(error: np.ndarray, sigma: np.ndarray) -> np.ndarray:
    """Return 100 times the quantile loss (K,) of the claim that an error is within 2 sigma.

    Its mean is least if that holds for `SIGMA_COVERAGE` of any kind of position, so it punishes too
    large a sigma as well as too small a one. See `sigma_calibration` for the arguments.

    >>> compute_sigma_loss(np.array([0.5, 1.5, 3.5]), np.full(3, 0.75)).round(1).tolist()
    [6.9, 0.0, 62.4]
    """
    excess = np.log((error + _ANNOTATION_ERROR_PX) / (2 * sigma + _ANNOTATION_ERROR_PX))
    return 100 * np.abs(excess) * np.where(excess > 0, SIGMA_COVERAGE, 1 - SIGMA_COVERAGE)


def visibility_calibration(
    probability: np.ndarray, visible: np.ndarray, scored: np.ndarray
) -> dict[str, Any]:
    """Measure the calibration of predicted visibility probabilities (N, T).

    Returns:
        The Brier score `brier`, the expected calibration error `ece`, and `bins`. Each non-empty
            bin has a `count`, a mean `predicted` probability and an `observed` frequency.
    """
    predicted = np.asarray(probability, np.float64)[scored]
    observed = visible[scored].astype(np.float64)
    index = np.clip((predicted * _NUM_CALIBRATION_BINS).astype(int), 0, _NUM_CALIBRATION_BINS - 1)
    bins: list[dict[str, Any]] = []
    for number in np.unique(index):
        in_bin = index == number
        bins.append(
            {
                "count": int(in_bin.sum()),
                "predicted": _mean_or_none(predicted[in_bin]),
                "observed": _mean_or_none(observed[in_bin]),
            }
        )
    gaps = [entry["count"] * abs(entry["predicted"] - entry["observed"]) for entry in bins]
    return {
        "brier": _mean_or_none((predicted - observed) ** 2),
        "ece": sum(gaps) / len(observed) if len(observed) else None,
        "bins": bins,
    }


def _find_reappeared(truth: Truth) -> np.ndarray:
    """Mark the visible entries (N, T) with an annotated occlusion between them and the query."""
    occlusions = np.cumsum(truth.annotated & ~truth.visible, axis=1)
    query_frames = np.rint(truth.query_points[:, :1]).astype(int)
    return truth.visible & (occlusions != np.take_along_axis(occlusions, query_frames, axis=1))


def _check_prediction(prediction: Tracks, truth: Truth, mode: str) -> None:
    """Raise an OmniError unless the prediction is finite and matches the frames and queries."""
    expected = truth.query_points
    frames = truth.tracks.shape[1]
    if prediction.tracks.shape[1] != frames:
        raise OmniError(
            f"the prediction has {prediction.tracks.shape[1]} frames, the ground truth {frames}: "
            "track the same clip without data.start, data.stop or data.stride"
        )
    if truth.timeline is not None and truth.timeline.contradicts(prediction.timeline):
        raise OmniError(
            f"the prediction has the frames {prediction.timeline.describe()}, the ground truth "
            f"{truth.timeline.describe()}: track the same frames, or renumber them with "
            "`omni convert --first-frame`"
        )
    points = prediction.query_points
    same = points.shape == expected.shape
    if same:
        xy = rescale(points[:, :0:-1], prediction.size, truth.size)
        same = np.allclose(xy, expected[:, :0:-1], rtol=0, atol=_QUERY_TOLERANCE_PX)
        same = same and np.array_equal(np.rint(points[:, 0]), np.rint(expected[:, 0]))
    if not same:
        source = f"omni.evaluation.metrics.sample_queries(truth, {mode!r})"
        raise OmniError(
            f"the prediction's {len(points)} query_points are not the {len(expected)} queries "
            f"of mode {mode!r}: use the query_points of "
            f"{'the ground truth' if mode == 'given' else source}"
        )
    if not np.isfinite(prediction.tracks).all():
        raise OmniError(
            "some predicted positions are not finite: provide a position in every frame, and "
            "mark occluded points in the array `visible`"
        )


def _square_errors(predicted: np.ndarray, true: np.ndarray) -> np.ndarray:
    # NaN (not annotated) compares as False, which `scored` leaves out.
    return np.square(predicted - true).sum(axis=-1)


def _mean_or_none(values: np.ndarray) -> float | None:
    return float(np.mean(values)) if np.size(values) else None


def _average_scores(scores: Collection[float | None]) -> float | None:
    values = [value for value in scores if value is not None]
    return None if len(values) < len(scores) else float(np.mean(values))
