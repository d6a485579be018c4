"""The distances of tracks from the other answers that a video allows."""

import numpy as np
import pytest
import torch
from footage import SIZE, pan

from omni.correspondences.long_tracks import LongTracks
from omni.correspondences.scene.analysis import SceneAnalysis
from omni.field.windows import Windows
from omni.geometry.coords import pixel_centers
from omni.tracking.errors.rivals import Rivals
from omni.tracking.interface import Origins, TrackEstimate

SPAN = range(6)
STEP = np.float32([2, 0])
PIXELS = pixel_centers(SIZE)
ON_BOX, BESIDE_BOX, FAR = (45.0, 48.0), (45.0, 70.0), (115.0, 8.0)


def find_box(t):
    return (np.abs(PIXELS - (45, 48) - t * STEP) < 16).all(-1)


@pytest.fixture(scope="module")
def measure(write_store, tmp_path_factory):
    """Return a function of a query and its track's velocity, near a box that moves over ground."""
    ground, box = pan(6, 0, 0)[:, ::-1], pan(6, -2, 0)
    frames = np.uint8([np.where(find_box(t), box[t], ground[t]) for t in SPAN])
    pairs = [pair for t in SPAN[:-1] for pair in ((t, t + 1), (t + 1, t))]
    flows = {(i, j): find_box(i)[..., None] * STEP * (j - i) for i, j in pairs}
    store = write_store(
        tmp_path_factory.mktemp("box"), frames[..., None].repeat(3, -1), pairs, flows
    )

    seeds, moves = PIXELS[::4, ::4].reshape(-1, 1, 2), find_box(0)[::4, ::4].reshape(-1, 1, 1)
    paths = torch.from_numpy(seeds + moves * np.arange(6, dtype=np.float32)[:, None] * STEP)
    ones = torch.ones(paths.shape[:2])
    tracks = LongTracks(paths, ones, ones, 0 * ones.byte(), 0 * ones, ones, torch.arange(len(ones)))
    rivals = Rivals(SceneAnalysis(store), Windows([SPAN]), lambda span: tracks)

    def measure(query, speed, visibility=1.0):
        origins = Origins(torch.zeros(1), torch.tensor([query]))

        def locate(rows, t):
            xy = origins.xy[:, None] + torch.tensor([speed * t, 0])
            return TrackEstimate.from_positions(xy, visibility * ones[:1, :1], ones[:1, :1])

        departures = rivals.start(origins, SPAN, locate)
        distances = rivals.measure(origins, departures, SPAN, np.array([5]), locate(0, 5).xy)
        return {k: v.item() for k, v in (vars(departures) | vars(distances)).items()}

    return measure


def test_the_plain_flow_leaves_a_track_that_an_assumption_holds_at_rest(measure):
    held, right = measure(ON_BOX, 0), measure(ON_BOX, 2)
    assert held["flow"] == pytest.approx(10, abs=1.5) and held["flow_support"] > 1
    assert right["flow"] < 1 and right["flow_support"] <= 0
    assert right["camera"] == pytest.approx(10, abs=0.2) and held["part"] == 0


def test_the_plain_flow_is_no_answer_for_a_point_that_is_covered_by_then(measure):
    assert measure(ON_BOX, 0, visibility=0.1)["flow"] == 0


def test_a_query_beside_an_outline_has_two_answers(measure):
    resting, carried = measure(BESIDE_BOX, 0), measure(BESIDE_BOX, 2)
    assert resting["outline_distance"] == pytest.approx(7, abs=2.5)
    assert (resting["camera"], resting["part"]) == pytest.approx((0, 10), abs=0.2)
    assert (carried["camera"], carried["part"]) == pytest.approx((10, 0), abs=0.2)


def test_resting_ground_far_from_any_motion_has_one(measure):
    found = measure(FAR, 0)
    assert max(found[name] for name in ("flow", "camera", "part", "layer")) < 0.2
