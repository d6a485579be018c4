"""The rule that combines interpolated long tracks with the tracks of the field."""

import pytest
import torch

from omni.correspondences.interface import IMPORTED, OWN
from omni.field.reader import WindowTracks
from omni.tracking.interpolation import Interpolation
from omni.tracking.trackers.field_weights import measure_contradiction, weight_field


def fill(value, *shape):
    return torch.full((1, 5, *shape), float(value))


def weight(offset, error, support=0.6, field_visibility=1.0, source=OWN):
    """Return the weights of the position and visibility of a field track `offset` pixels away."""
    tracks = Interpolation(fill(50, 2), fill(support), fill(0.5), None, fill(source).byte())
    xy = tracks.xy + torch.tensor([offset, 0])
    field = WindowTracks(
        xy=xy,
        depth=fill(0),
        visibility=fill(field_visibility),
        occluder=fill(torch.nan),
        residual=fill(error),
    )
    contradiction = measure_contradiction(tracks, xy, 1)
    return weight_field(tracks, field, fill(1.5), torch.tensor([error]), contradiction, 1)


def test_tracks_that_agree_are_averaged_in_favor_of_the_more_certain_one():
    position, _ = weight(offset=2, error=3.0)  # sigmas of 0.5 and 1.5 processing pixels
    torch.testing.assert_close(position, fill(0.25))


@pytest.mark.parametrize(
    ("options", "field_wins"),
    [
        ({"error": 0.4}, True),
        ({"error": 1.2}, False),
        ({"error": 0.4, "support": 0.99}, False),
        ({"error": 0.4, "source": IMPORTED}, False),
        ({"error": 1.2, "support": 0.1, "field_visibility": 0.1}, True),
        ({"error": 3.0, "support": 0.1, "field_visibility": 0.1}, False),
    ],
)
def test_the_rendering_error_settles_a_disagreement(options, field_wins):
    assert all((values == field_wins).all() for values in weight(offset=20, **options))


def test_only_a_well_rendered_track_can_hide_a_point_that_long_tracks_see():
    well, badly = (weight(0, error, 0.9, field_visibility=0.0)[1] for error in (0.3, 5.0))
    assert well.min() > 0.9 and badly.max() < 0.1
