"""The rule that combines the tracks from optical flow with those from the field."""

import numpy as np
import pytest

from omni.correspondences.interface import FIELD, OWN, Selection
from omni.field.motion import FieldTracks
from omni.geometry.region import Region
from omni.tracking.trackers.field_step import combine_with_field

REGION = Region((200, 400), (0, 0), (200, 400), (100, 200))
"""A video that is processed at half its size."""


def fill(value, *shape):
    return np.full((1, 5, *shape), value, np.float32)


def combine(offset, error, flow_confidence=0.6, field_visibility=1.0, depth=0.0):
    """Combine a flow track at x = 50 with a field track `offset` processing pixels beside it."""
    source = np.full((1, 5, 2), OWN, np.uint8)
    flow = Selection(fill(50, 2), fill(flow_confidence), fill(flow_confidence), fill(0.5), source)
    xy = fill(2 * np.array([50 + offset, 50]), 2)
    field = FieldTracks(
        xy, fill(field_visibility), fill(3.0), fill(error), fill(depth), fill(np.nan)
    )
    combine_with_field(flow, field, REGION)
    return flow


def test_tracks_that_agree_are_averaged_in_favor_of_the_more_certain_one():
    result = combine(offset=2, error=3.0)  # sigmas of 0.5 and 1.5 processing pixels
    assert result.xy[0, :, 0] == pytest.approx(50.5, abs=0.01)


@pytest.mark.parametrize(
    ("options", "field_wins"),
    [
        ({"error": 0.4}, True),
        ({"error": 1.2}, False),
        ({"error": 0.4, "flow_confidence": 0.99}, False),
        ({"error": 1.2, "flow_confidence": 0.1, "field_visibility": 0.1}, True),
        ({"error": 3.0, "flow_confidence": 0.1, "field_visibility": 0.1}, False),
    ],
)
def test_the_rendering_error_settles_a_disagreement(options, field_wins):
    result = combine(offset=20, **options)
    assert result.xy[0, :, 0] == pytest.approx(70 if field_wins else 50)
    assert (result.source[..., 0] == (FIELD if field_wins else OWN)).all()


def test_only_a_well_rendered_track_can_hide_a_point_that_flow_sees():
    well, badly = (combine(0, error, 0.9, field_visibility=0.0) for error in (0.3, 5.0))
    assert well.visibility.max() < 0.1 and badly.visibility.min() > 0.8


def test_frames_that_the_field_does_not_reach_keep_the_track_from_flow():
    result = combine(offset=2, error=10.0, depth=np.nan)
    assert (result.xy == 50).all() and (result.source == OWN).all()
