"""Dense flow between two frames, and between all scheduled pairs of a video.

`provider` is the interface that every flow method implements, `dis`, `raft` and `gmflow` are the
methods, `mixed` joins the first with another, and `registry` selects one of them. May import
`omni.errors`, `omni.config`, `omni.maths`, `omni.system`, `omni.store`, `omni.preprocess.weights`
and `omni.preprocess.parallel`.
"""

from omni.preprocess.flow.compute import compute_flows, levels_by_gap
from omni.preprocess.flow.dis import DisFlow, SearchFlow
from omni.preprocess.flow.pairs import schedule, way
from omni.preprocess.flow.provider import FlowProvider, ImagePair
from omni.preprocess.flow.registry import accepts, resolve_provider
from omni.preprocess.flow.resting import Resting
from omni.preprocess.flow.warp import compose, sample

__all__ = [
    "DisFlow",
    "SearchFlow",
    "FlowProvider",
    "ImagePair",
    "Resting",
    "accepts",
    "compose",
    "compute_flows",
    "levels_by_gap",
    "resolve_provider",
    "sample",
    "schedule",
    "way",
]
