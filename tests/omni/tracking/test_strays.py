"""A lost point stays with its object, and a point left on the background is not visible."""

from types import SimpleNamespace

import numpy as np
import pytest
import torch
from footage import SIZE, pan

from omni.correspondences.interface import FrameQueries
from omni.correspondences.scene.background import KnownBackground
from omni.geometry.affine_motion import GlobalAffineMotion
from omni.tracking.interface import Origins, TrackEstimate
from omni.tracking.strays import StrayReturn

Y, X = np.indices(SIZE) + 0.5
FAR = 20.0, 80.0


def follow(end=FAR, visibility=0.1, sigma=50.0, start=(25.0, 30.0), second=None):
    """Return where a track ends whose disk has moved from (20, 30) to (100, 30), and has grown."""
    moved = np.hypot(X - 100, Y - 30) < 20 if second is None else second
    labels = np.uint8([np.hypot(X - 20, Y - 30) < 10, moved])
    strays = StrayReturn(SimpleNamespace(tracked_labels=labels, size=SIZE))
    tracks = TrackEstimate.from_positions(
        torch.tensor([[end]]), torch.tensor([[visibility]]), torch.tensor([[sigma]])
    )
    returned = strays.apply(Origins(torch.zeros(1), torch.tensor([start])), np.array([1]), tracks)
    assert torch.equal(returned.visibility, tracks.visibility)
    return tuple(returned.xy[0, 0].tolist())


@pytest.mark.parametrize("end", [FAR, (-300.0, 500.0)])
def test_a_lost_point_takes_its_place_in_its_object(end):
    assert follow(end, sigma=200.0) == pytest.approx((110, 30), abs=0.3)


@pytest.mark.parametrize(
    "case",
    [
        {"visibility": 0.9},
        {"sigma": 2.0},
        {"start": (60.0, 60.0)},
        {"end": (75.0, 30.0)},
        {"second": np.zeros(SIZE)},
        {"second": np.hypot(X - 100, Y - 30) < 4},
        {"second": np.where(np.hypot(X - 100, Y - 30) < 20, 1, 2 * (Y > 40))},
        {"second": X > 110, "end": (200.0, 30.0)},
    ],
    ids=[
        *("visible", "certain", "background", "near", "object gone", "only a piece in view"),
        *("on an object that it touches", "beyond the border that cuts its object"),
    ],
)
def test_other_positions_stay(case):
    assert follow(**case) == case.get("end", FAR)


@pytest.mark.parametrize(
    ("start", "end", "expected"),
    [(20, 20, True), (20, 97, False), (32, 32, False), (120, 120, False)],
    ids=["left behind", "on its object", "ground within the mask", "ground"],
)
def test_a_point_that_began_in_front_of_the_background_cannot_show_it(start, end, expected):
    frames = 0.6 * pan(12, 0, 0)[..., None] * [1, 0.8, 0.6]
    labels = np.zeros(frames.shape[:3], np.uint8)
    for t in range(12):
        distance = np.hypot(X - 20 - 7 * t, Y - 48)
        frames[t, distance < 7] = 130, 80, 40  # much like the ground
        labels[t] = distance < (14 if t == 0 else 7)
    shots = np.zeros(12, int)
    store = SimpleNamespace(frames=np.uint8(frames), tracked_labels=labels, shots=shots, size=SIZE)
    camera = GlobalAffineMotion(np.tile(np.eye(2, 3), (12, 1, 1)), SIZE)
    queries = FrameQueries(np.zeros(1, int), np.float32([(start, 48)]))
    found = KnownBackground(store, camera).find_left_behind(
        queries, np.array([11]), np.float32([[(end, 48)]])
    )
    assert found.item() == expected
