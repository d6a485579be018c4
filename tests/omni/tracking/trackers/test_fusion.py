"""The rule that combines interpolated long tracks with the tracks of the field."""

import pytest
import torch

from omni.correspondences.sources import IMPORTED, OWN, REDETECTED, SURFACE
from omni.tracking.trackers.fusion import Estimate, Fusion


def fill(value, *shape):
    return torch.full((1, 5, *shape), float(value))


def combine(offset, error, support=0.6, field_support=1.0, source=OWN, is_doubtful=False):
    """Combine long tracks at x = 50 with a track of the field that is `offset` pixels away."""
    fusion, tracks = Fusion(scale=1), Estimate(fill(50, 2), fill(0.5**2), fill(support))
    field = Estimate(tracks.xy + torch.tensor([offset, 0]), fill(1.5**2), fill(field_support))
    trust = torch.tensor([[error]]), fusion.measure_disagreement(tracks, field.xy)[:, None]
    return fusion.combine(
        tracks, field, *trust, fill(source), fill(is_doubtful).bool(), fill(0), fill(1)
    )


def test_tracks_that_agree_are_averaged_in_favor_of_the_more_certain_one():
    torch.testing.assert_close(combine(offset=2, error=3.0).xy[..., 0], fill(50.5))


@pytest.mark.parametrize(
    ("options", "field_wins"),
    [
        ({"error": 0.4}, True),
        ({"error": 1.2}, False),
        ({"error": 0.4, "support": 0.99}, False),
        ({"error": 0.4, "source": IMPORTED}, False),
        ({"error": 0.4, "source": REDETECTED, "support": 0.4}, False),
        ({"error": 0.4, "source": REDETECTED, "support": 0.1}, True),
        ({"error": 0.4, "is_doubtful": True}, False),
        ({"error": 0.4, "is_doubtful": True, "support": 0.1}, True),
        ({"error": 1.2, "support": 0.1, "field_support": 0.1}, True),
        ({"error": 3.0, "support": 0.1, "field_support": 0.1}, False),
    ],
)
def test_the_rendering_error_settles_a_disagreement(options, field_wins):
    assert (combine(offset=20, **options).xy[..., 0] == (70 if field_wins else 50)).all()


def test_lost_long_tracks_do_not_blur_a_point_that_the_field_sees():
    fusion, lost = Fusion(scale=1), Estimate(fill(50, 2), fill(100**2), fill(0))
    cues = fill(0.4), fill(0), fill(OWN), fill(False).bool(), fill(100**2), fill(10)
    seen, hidden = (
        fusion.combine(lost, Estimate(fill(90, 2), fill(1), fill(k)), *cues) for k in (1, 0)
    )
    assert seen.visibility.min() > 0.9 and seen.sigma.max() < 10
    assert hidden.sigma.min() > 40


def test_only_a_well_rendered_track_can_hide_a_point_that_long_tracks_see():
    well, badly = (combine(0, error, 0.9, field_support=0.0).visibility for error in (0.3, 5.0))
    assert well.max() < 0.1 and badly.min() > 0.9


def test_a_plausible_field_that_disagrees_hides_only_doubtful_long_tracks():
    assert combine(20, error=1.3).visibility.max() < 0.5
    for options in ({"error": 5.0}, {"error": 0.4, "support": 0.99}, {"source": IMPORTED}):
        assert combine(20, **{"error": 1.3} | options).visibility.min() > 0.5


@pytest.mark.parametrize("offset", [2, 20])
def test_the_field_neither_moves_nor_hides_a_static_surface(offset):
    fused = combine(offset, error=0.1, field_support=0.0, source=SURFACE)
    assert (fused.xy[..., 0] == 50).all()
    assert fused.visibility.min() > 0.5
