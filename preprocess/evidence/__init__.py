"""How reliable flow is, measured without ground truth.

`consistency` checks cycles, `sigma` calibrates the error of a flow, `cuts` finds where shots
change.

May import `omni.preprocess.flow` and what it may import.
"""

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
    "NOISE",
    "assess",
    "calibrated",
    "calibration_key",
    "corrected",
    "cycle_residuals",
    "find_cuts",
    "find_dissolves",
    "gap_statistics",
    "number_shots",
    "reload_sigma",
]
