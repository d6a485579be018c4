"""Selection among all track hypotheses of a point, frame by frame.

`nodes` says which tracks around a point may take it along, `candidates` gathers all hypotheses,
`features` describes them, `network` selects, and `redetection` finds lost points again. May import
what `omni.tracking` may, and of it what lies below: `appearance`, `links`, `integration`,
`fusion`, `structure` and `uncertainty`.
"""

from omni.tracking.selection.candidates import (
    ANCHOR,
    CAMERA,
    NODE,
    SOURCES,
    Candidates,
    Tracked,
    gather_candidates,
)
from omni.tracking.selection.features import candidate_features
from omni.tracking.selection.network import WEIGHTS, Selection, SelectionNetwork, trained_network
from omni.tracking.selection.nodes import NEIGHBOURS, neighbours, node_grid, nodes_of
from omni.tracking.selection.redetection import Redetection

__all__ = [
    "ANCHOR",
    "CAMERA",
    "Candidates",
    "NEIGHBOURS",
    "NODE",
    "Redetection",
    "SOURCES",
    "Selection",
    "SelectionNetwork",
    "Tracked",
    "WEIGHTS",
    "candidate_features",
    "gather_candidates",
    "neighbours",
    "node_grid",
    "nodes_of",
    "trained_network",
]
