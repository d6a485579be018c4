"""Standard deviation of flow: calibrated per provider and gap, corrected for the video at hand.

The standard deviation of a flow over `gap` frames is `floor + slope * forward-backward error`,
pixels of the processing resolution per axis. Floor and slope are data, `sigma.json` beside
this module, fitted to exact ground truth by `scripts/calibrate.py`. A video may be harder or easier
than the clips they were fitted on, which cycles show without ground truth: a flow over 2g frames
against two flows over g. Their residual in units of the predicted sigma, relative to that on the
calibration clips, is the correction:

    factor = median residual / median residual on the calibration clips, within [1/2, 2]
    floor = factor * calibrated floor + NOISE        slope = factor * calibrated slope

The store keeps `[floor, slope]` per gap in the notes of its evidence; `omni.tracking.flow_graph` and
the batches of `omni.field.sampling` apply them to the error at a point.
"""

import json
import re
from collections.abc import Iterator
from functools import cache
from itertools import pairwise
from pathlib import Path

import cv2
import numpy as np

from omni.geometry.coords import length
from omni.preprocess.flow.pairs import composition_path
from omni.storage.codec import Consistency, PairMaps, decode_flow, unpack_consistency, upsample_map
from omni.storage.store import Store

__all__ = [
    "load_calibration",
    "calibration_key",
    "estimate_sigma_coefficients",
    "cycle_residuals",
    "reload_sigma",
]

LARGEST = 2.0
"""A video's correction lies between 1 / LARGEST and LARGEST."""

SENSOR_NOISE_PX = 0.15
"""Pixels added to every floor: the clips of the calibration have no sensor noise."""

FALLBACK_PROVIDER = "dis-wide"
"""The provider whose numbers are used for one that is not calibrated."""

_STRIDE = 6  # pixels between the points at which cycles are closed
_SAMPLES = 12  # cycles per gap: enough for a median
_PATH = Path(__file__).with_name("sigma.json")


def calibration_key(provider: str) -> str:
    """Map a provider's name to its entry in `sigma.json`, which all weights of a network share.

    >>> calibration_key("mixed-raft-large-ff5fadd5-12updates-sharpened")
    'mixed-raft'
    """
    network = re.match(r"(mixed-)?(raft|gmflow)(?=-)", provider)
    return network[0] if network else provider


def load_calibration(provider: str, gaps: list[int]) -> dict[int, list[float]]:
    """Look up `[floor, slope, cycle]` for each gap, at the nearest calibrated gap on a log scale.

    `cycle` is the median cycle residual in units of sigma on the calibration clips, 0 if unknown.
    """
    table = _table()
    lines = table.get(calibration_key(provider), table[FALLBACK_PROVIDER])
    known = {int(gap): line for gap, line in lines.items()}
    return {g: known[min(known, key=lambda k: abs(np.log2(k / g)))] for g in gaps}


def estimate_sigma_coefficients(
    store: Store, evidence: PairMaps, threshold: float
) -> dict[int, list[float]]:
    """`[floor, slope]` by gap for this video: the provider's, scaled by its cycle residuals.

    Args:
        store: finished flows.
        evidence: of the flows, packed.
        threshold: forward-backward error in pixels up to which a flow is used.
    """
    gaps = np.unique(np.abs(np.diff(store.pairs, axis=1))).tolist()
    lines = load_calibration(store.meta("flow")["provider"], gaps)
    factors = {}
    for gap in gaps:
        residuals = cycle_residuals(store, evidence, threshold, gap, lines)
        expected = lines[gap][2]
        if len(residuals) >= 200 and expected > 0:
            ratio = float(np.median(residuals)) / expected
            factors[gap] = float(np.clip(ratio, 1 / LARGEST, LARGEST))
    # A gap without cycles of its own takes the factor of the nearest one that has some.
    for gap in gaps:
        near = min(factors, key=lambda k: abs(np.log2(k / gap)), default=None)
        factor = 1.0 if near is None else factors[near]
        floor, slope, _ = lines[gap]
        lines[gap] = [round(factor * floor + SENSOR_NOISE_PX, 4), round(factor * slope, 4)]
    return lines


def cycle_residuals(
    store: Store, evidence: PairMaps, threshold: float, gap: int, lines: dict[int, list[float]]
) -> np.ndarray:
    """Residuals (N,) of flows over `gap` frames against shorter ones along it, in units of sigma.

    Args:
        store: finished flows.
        evidence: of the flows, packed.
        threshold: forward-backward error in pixels up to which a flow is used.
        gap: frames.
        lines: floor and slope by gap.
    """
    height, width = store.size
    grid = np.mgrid[:height:_STRIDE, :width:_STRIDE][::-1]
    starts = np.moveaxis(grid, 0, -1).astype(np.float32)
    parts = [np.empty(0, np.float32)]
    for whole, *along in _cycles(store.pairs, gap):
        place, passed = starts, [_checked(evidence, whole, starts, store.size)]
        variance = _variance(lines[gap], passed[0].error)
        for k in along:
            passed.append(_checked(evidence, k, place, store.size))
            shorter = abs(int(np.diff(store.pairs[k])[0]))
            variance = variance + _variance(lines[shorter], passed[-1].error)
            place = _moved(store, k, place)
        residual = length(_moved(store, whole, starts) - place) / np.sqrt(variance)
        good = np.all([each.valid & (each.error <= threshold) for each in passed], axis=0)
        parts.append(residual[good].astype(np.float32))
    return np.concatenate(parts)


def _moved(store: Store, k: int, place: np.ndarray) -> np.ndarray:
    """Where flow `k` leads from columns and rows `(r, c, 2)` float32."""
    flow = upsample_map(decode_flow(store.flow[k]), store.size)
    # OpenCV takes None, against its stubs.
    return place + cv2.remap(  # type: ignore[call-overload]
        flow, place, None, cv2.INTER_LINEAR, borderMode=cv2.BORDER_REPLICATE
    )


def _checked(
    evidence: PairMaps, k: int, place: np.ndarray, size: tuple[int, int]
) -> Consistency[np.ndarray]:
    """Evidence `(r, c)` of the pixels of flow `k` next to columns and rows `(r, c, 2)`."""
    pixel = np.clip(np.rint(place), 0, np.subtract(size[::-1], 1)).astype(np.int64)
    column, row = np.moveaxis(pixel // evidence.spacing[k], -1, 0)
    return unpack_consistency(evidence[k][row, column])


def _variance(line: list[float], error: np.ndarray) -> np.ndarray:
    return (line[0] + line[1] * error) ** 2


def _cycles(pairs: np.ndarray, gap: int) -> Iterator[list[int]]:
    """Indices of a flow over `gap` frames and of the shorter ones along it, evenly spaced."""
    index = {tuple(pair): k for k, pair in enumerate(pairs.tolist())}
    cycles = []
    for source, target in index:
        steps = (
            list(pairwise(composition_path(source, target, index)))
            if target - source == gap
            else []
        )
        if len(steps) > 1:
            cycles.append([index[source, target], *(index[step] for step in steps)])
    for i in np.unique(np.linspace(0, len(cycles) - 1, min(len(cycles), _SAMPLES)).astype(int)):
        yield cycles[i]


def reload_sigma() -> None:
    """Read the calibration again, after it was written anew."""
    _table.cache_clear()


@cache
def _table() -> dict[str, dict[str, list[float]]]:
    return json.loads(_PATH.read_text(encoding="utf-8"))["providers"]
