"""The same evidence has the same effect on a long track and on the track of a query."""

import numpy as np
import pytest
import torch

from omni.correspondences import verdict as long_tracks
from omni.correspondences.interface import Selection
from omni.correspondences.sources import IMPORTED, OWN, RIGID, SURFACE
from omni.tracking.interface import TrackEstimate
from omni.tracking.visibility.verdict import Evidence, judge_estimate


@pytest.mark.parametrize(
    ("source", "finding", "is_visible", "is_lost"),
    [
        (OWN, "is_off_object", False, False),
        (SURFACE, "is_off_object", False, False),
        (IMPORTED, "is_off_object", True, False),
        (RIGID, "is_contradicted", False, False),
        (OWN, "is_contradicted", True, True),
    ],
)
def test_evidence_hides_or_loses_a_position_by_its_source(source, finding, is_visible, is_lost):
    ones = torch.ones(1, 1)
    estimate = TrackEstimate.from_positions(torch.zeros(1, 1, 2), ones, ones)
    estimate.source[:] = source
    evidence = Evidence.make_empty(estimate)
    getattr(evidence, finding)[:] = True
    judged = judge_estimate(estimate, evidence)
    assert (judged.visibility.item() > 0.5, judged.lost.item()) == (is_visible, is_lost)

    selection = Selection(np.zeros((1, 1, 2)), *np.ones((3, 1, 1)), np.full((1, 1), source))
    evidence = long_tracks.Evidence(*np.zeros((3, 1, 1), bool))
    getattr(evidence, finding)[:] = True
    long_tracks.judge_selection(selection, evidence)
    assert selection.visibility.item() == pytest.approx(judged.visibility.item())
