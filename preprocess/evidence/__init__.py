"""How reliable flow is, measured without ground truth.

`consistency` checks cycles, `appearance` compares features, `chaining` replaces unreliable flow,
`sigma` calibrates the flow error, and `cuts` finds shot boundaries.

May import `omni.preprocess.flow` and what it may import.
"""

from omni.preprocess.evidence.appearance import MIN_FILTERED_GAP, feature_similarity
from omni.preprocess.evidence.chaining import FlowChainer
from omni.preprocess.evidence.consistency import assess, gap_statistics
from omni.preprocess.evidence.cuts import find_cuts, find_dissolves, number_shots
from omni.preprocess.evidence.sigma import (
    NOISE,
    calibrated,
    calibration_key,
    corrected,
    cycle_residuals,
    reload_sigma,
)

__all__ = [
    "FlowChainer",
    "MIN_FILTERED_GAP",
    "NOISE",
    "assess",
    "calibrated",
    "calibration_key",
    "corrected",
    "cycle_residuals",
    "feature_similarity",
    "find_cuts",
    "find_dissolves",
    "gap_statistics",
    "number_shots",
    "reload_sigma",
]
