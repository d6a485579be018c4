"""How good tracks are: ground truth, metrics, and baselines on the same flows.

May import `omni.tracking` and the packages below it.
"""

from omni.evaluation.baselines import baseline
from omni.evaluation.datasets import Clip, load_clips, resize_clip
from omni.evaluation.flow_tracks import Method
from omni.evaluation.metrics import (
    DISTANCES,
    Mode,
    delta,
    evaluate,
    format_scores,
    queries,
    scored_frames,
)
from omni.evaluation.truth import Truth, load_prediction, load_truth

__all__ = [
    "DISTANCES",
    "Clip",
    "Method",
    "Mode",
    "Truth",
    "baseline",
    "delta",
    "evaluate",
    "format_scores",
    "load_clips",
    "load_prediction",
    "load_truth",
    "queries",
    "resize_clip",
    "scored_frames",
]
