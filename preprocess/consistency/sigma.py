"""Model the standard deviation (sigma) of the flow error.

For each frame gap, `sigma = floor + slope * forward_backward_error`, per axis and in pixels at the
processing resolution. `scripts/calibrate.py` fits both coefficients to synthetic ground truth for
each flow provider and writes them to `sigma.json`.

A video may be harder or easier than the calibration clips. This is measured without ground truth by
the cycle residual: the distance between a direct flow and a chain of shorter flows, divided by the
predicted sigma. The coefficients are then corrected:

    factor = median residual / median residual on the calibration clips, clipped to [1/2, 2]
    floor = factor * calibrated floor + SENSOR_NOISE_PX
    slope = factor * calibrated slope

The result is saved in the store, and applied by `omni.correspondences.flow.graph` and
`omni.field.training.sampling`.
"""

import json
from functools import partial
from itertools import pairwise
from pathlib import Path

import cv2
import numpy as np

from omni.geometry.coords import length
from omni.preprocess.flow.pairs import composition_path
from omni.runtime.threads import map_in_order
from omni.storage.codec import Consistency, PairMaps, decode_flow, unpack_consistency
from omni.storage.store import Store

__all__ = ["calibration_key", "cycle_residuals", "estimate_sigma_coefficients", "load_calibration"]

MAX_CORRECTION_FACTOR = 2.0
"""Largest factor by which a video's coefficients may be scaled up or down."""

SENSOR_NOISE_PX = 0.15
"""Added to every floor, because the calibration clips have no sensor noise."""

FALLBACK_PROVIDER = "dis-wide"
"""Provider whose coefficients are used for uncalibrated providers."""

_SAMPLE_STRIDE_PX = 6
"""Spacing of the points at which residuals are measured."""

_CYCLES_PER_GAP = 12
"""Number of cycles that are sampled for each gap, enough for a stable median."""

_CALIBRATION_PATH = Path(__file__).with_name("sigma.json")
"""File that holds the calibration of the error model."""


def calibration_key(provider: str) -> str:
    """Map a provider's name to its entry in `sigma.json`, which all weights of a network share.

    >>> calibration_key("raft-large-ff5fadd5-12updates-480px")
    'raft'
    """
    return "raft" if provider.startswith("raft-") else provider


def load_calibration(provider: str, gaps: list[int]) -> dict[int, list[float]]:
    """Look up `[floor, slope, cycle]` for each gap, at the nearest calibrated gap on a log scale.

    `cycle` is the median cycle residual in units of sigma on the calibration clips, 0 if unknown.
    """
    table = json.loads(_CALIBRATION_PATH.read_text(encoding="utf-8"))["providers"]
    coefficients = table.get(calibration_key(provider), table[FALLBACK_PROVIDER])
    by_gap = {int(gap): gap_coefficients for gap, gap_coefficients in coefficients.items()}
    return {g: by_gap[min(by_gap, key=lambda k: abs(np.log2(k / g)))] for g in gaps}


def estimate_sigma_coefficients(
    store: Store, consistency: PairMaps, threshold: float
) -> dict[int, list[float]]:
    """Estimate `[floor, slope]` for each gap by adapting the calibration to this video.

    Args:
        store: Store with finished flow.
        consistency: Packed consistency maps of that flow.
        threshold: Maximum forward-backward error of a usable flow vector, in pixels.
    """
    gaps = np.unique(np.abs(np.diff(store.pairs, axis=1))).tolist()
    coefficients = load_calibration(store.meta("flow")["provider"], gaps)
    factors = {}
    measure = partial(cycle_residuals, store, consistency, threshold, coefficients=coefficients)
    for gap, residuals in zip(gaps, map_in_order(measure, gaps), strict=True):
        expected = coefficients[gap][2]
        if len(residuals) >= 200 and expected > 0:
            ratio = float(np.median(residuals)) / expected
            factors[gap] = float(np.clip(ratio, 1 / MAX_CORRECTION_FACTOR, MAX_CORRECTION_FACTOR))
    # A gap with too few residuals uses the factor of the nearest measured gap.
    for gap in gaps:
        nearest_gap = min(factors, key=lambda k: abs(np.log2(k / gap)), default=None)
        factor = 1.0 if nearest_gap is None else factors[nearest_gap]
        floor, slope, _ = coefficients[gap]
        coefficients[gap] = [round(factor * floor + SENSOR_NOISE_PX, 4), round(factor * slope, 4)]
    return coefficients


def cycle_residuals(
    store: Store,
    consistency: PairMaps,
    threshold: float,
    gap: int,
    coefficients: dict[int, list[float]],
) -> np.ndarray:
    """Measure the disagreement between direct flows and chains of shorter flows.

    Args:
        store: Store with finished flow.
        consistency: Packed consistency maps of that flow.
        threshold: Maximum forward-backward error of a usable flow vector, in pixels.
        gap: Frame gap of the direct flows.
        coefficients: `[floor, slope]` of the sigma model for each gap.

    Returns:
        (N,) end point distances divided by the predicted sigma. Empty if no shorter flows exist.
    """
    height, width = store.size
    grid = np.mgrid[:height:_SAMPLE_STRIDE_PX, :width:_SAMPLE_STRIDE_PX][::-1]
    starts = np.moveaxis(grid, 0, -1).astype(np.float32)
    residuals = [np.empty(0, np.float32)]
    for direct, *chain in _sample_cycles(store.pairs, gap):
        position = starts
        checks = [_sample_consistency(consistency, direct, starts, store.size)]
        variance = _predict_variance(coefficients[gap], checks[0].error)
        for k in chain:
            checks.append(_sample_consistency(consistency, k, position, store.size))
            step_gap = abs(int(np.diff(store.pairs[k])[0]))
            variance = variance + _predict_variance(coefficients[step_gap], checks[-1].error)
            position = _advect_points(store, k, position)
        residual = length(_advect_points(store, direct, starts) - position) / np.sqrt(variance)
        reliable = np.all([check.valid & (check.error <= threshold) for check in checks], axis=0)
        residuals.append(residual[reliable].astype(np.float32))
    return np.concatenate(residuals)


def _advect_points(store: Store, k: int, position: np.ndarray) -> np.ndarray:
    """Move `(r, c, 2)` float32 positions, given as (column, row) indices, along flow `k`."""
    flow = decode_flow(store.flow[k])
    nodes = position / int(store.flow.spacing[k])
    return position + cv2.remap(
        flow, nodes, None, cv2.INTER_LINEAR, borderMode=cv2.BORDER_REPLICATE
    )


def _sample_consistency(
    consistency: PairMaps, k: int, position: np.ndarray, size: tuple[int, int]
) -> Consistency[np.ndarray]:
    """Look up the consistency of flow `k` at the pixels nearest to `(r, c, 2)` (column, row)."""
    pixel = np.clip(np.rint(position), 0, np.subtract(size[::-1], 1)).astype(np.int64)
    column, row = np.moveaxis(pixel // consistency.spacing[k], -1, 0)
    return unpack_consistency(consistency[k][row, column])


def _predict_variance(gap_coefficients: list[float], error: np.ndarray) -> np.ndarray:
    """Evaluate `(floor + slope * error) ** 2` for forward-backward errors in pixels."""
    return (gap_coefficients[0] + gap_coefficients[1] * error) ** 2


def _sample_cycles(pairs: np.ndarray, gap: int) -> list[list[int]]:
    """List pair indices `[direct, *chain]` for evenly spaced flows that span `gap` frames."""
    index = {tuple(pair): k for k, pair in enumerate(pairs.tolist())}
    cycles = []
    for (source, target), direct in index.items():
        if target - source == gap and len(path := composition_path(source, target, index)) > 2:
            cycles.append([direct, *(index[step] for step in pairwise(path))])
    chosen = np.linspace(0, len(cycles) - 1, min(len(cycles), _CYCLES_PER_GAP)).astype(int)
    return [cycles[k] for k in chosen]
