"""Turn the evidence against the positions of long tracks into their visibility and confidence.

A check only reports what it has found. `weigh_visibility` gives that evidence its effect, here and
for the tracks of queries in `omni.tracking.errors.verdict`.

Shapes: N points, T frames.
"""

from dataclasses import dataclass

import numpy as np

from omni.correspondences.interface import Selection
from omni.correspondences.sources import Trait, has_trait
from omni.geometry.coords import Array

__all__ = ["Evidence", "judge_outmatched", "judge_selection", "weigh_visibility"]

HIDDEN_FACTOR = 0.01
"""Factor on the visibility of a position that a check has hidden. Checks can err, so 0 is left to
the positions that cannot be observed at all."""


@dataclass
class Evidence:
    """Results of the checks on the positions of long tracks, as masks (N, T).

    Attributes:
        is_off_object: The masks put the position off its query's object.
        is_contradicted: Its colors contradict the query.
        is_disconnected: No reliable flow leads from the query's frame to this one.
    """

    is_off_object: np.ndarray
    is_contradicted: np.ndarray
    is_disconnected: np.ndarray


def judge_selection(tracks: Selection, evidence: Evidence) -> None:
    """Lower in place the visibility and the confidence of tracks, as the evidence demands."""
    factor = weigh_visibility(tracks.source, evidence.is_off_object, evidence.is_contradicted)
    tracks.visibility *= factor
    tracks.confidence *= factor
    tracks.confidence[evidence.is_disconnected] = 0


def judge_outmatched(tracks: Selection, is_outmatched: np.ndarray) -> None:
    """Hide in place the positions (N, T) that look far less like their point than another place."""
    tracks.visibility[is_outmatched] *= HIDDEN_FACTOR
    tracks.confidence[is_outmatched] *= HIDDEN_FACTOR


def weigh_visibility(source: Array, is_off_object: Array, is_contradicted: Array) -> Array:
    """Return the factors (...) on the visibility of positions from some sources (...).

    A position off its object is hidden, unless its source needs no masks. So is an assumed position
    that its colors contradict: the model still knows where the point is, so something covers it.
    """
    is_hidden = is_off_object & ~has_trait(source, Trait.INDEPENDENT)
    is_hidden |= is_contradicted & has_trait(source, Trait.ASSUMED)
    return HIDDEN_FACTOR * is_hidden + ~is_hidden
