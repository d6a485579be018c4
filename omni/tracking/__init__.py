"""From stored flows and a field to tracks.

    links -> integration -> candidates -> selection -> smoothing -> uncertainty -> tracks

`links` follows points along stored flows and `imported` beside another tracker's tracks,
`integration` joins them to chains, `selection` picks the best of all track hypotheses frame by
frame, `fusion` makes one path of them, `uncertainty` says how far off it may be, and `readout` runs
all this for queries; `anchors` are its tracks of a coarse grid, from which `dense` answers every
pixel of a frame. `corrections` and `pins` are what was changed by hand.
May import everything of `omni` below it: `maths`, `system`, `config`, `store`, `field`.
"""

from omni.tracking.anchors import Anchors
from omni.tracking.appearance import path_differences
from omni.tracking.corrections import KINDS, Corrections, Edit, doubt
from omni.tracking.dense import anchor_stage, answer_anchors, write_dense
from omni.tracking.explanation import Explanation
from omni.tracking.field_tracker import FieldTracker
from omni.tracking.formats import (
    FORMATS,
    check_replaceable,
    chosen_format,
    corner_pin,
    read_queries,
    track_names,
)
from omni.tracking.links import Links, sample_flow
from omni.tracking.pins import ControlPoints
from omni.tracking.readout import Reader
from omni.tracking.selection import WEIGHTS, Selection, SelectionNetwork, node_grid
from omni.tracking.supervision import chain_tracks, long_tracks
from omni.tracking.tracks import ENTRY_BYTES, Tracks, check_queries, frame_size
from omni.tracking.uncertainty import ErrorModel, error_features

__all__ = [
    "Anchors",
    "ControlPoints",
    "Corrections",
    "ENTRY_BYTES",
    "Edit",
    "ErrorModel",
    "Explanation",
    "FORMATS",
    "FieldTracker",
    "KINDS",
    "Links",
    "Reader",
    "Selection",
    "SelectionNetwork",
    "Tracks",
    "WEIGHTS",
    "anchor_stage",
    "answer_anchors",
    "chain_tracks",
    "check_queries",
    "check_replaceable",
    "chosen_format",
    "corner_pin",
    "doubt",
    "error_features",
    "frame_size",
    "long_tracks",
    "node_grid",
    "path_differences",
    "read_queries",
    "sample_flow",
    "track_names",
    "write_dense",
]
