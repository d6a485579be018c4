"""A point stays on its object, and a rigid object carries the points that flow has lost."""

import numpy as np
import pytest
from footage import SIZE, pan
from plain_table import SETTINGS, Table, preprocess_table
from scipy.ndimage import shift

from omni.config import load_config
from omni.correspondences.interface import FrameQueries
from omni.correspondences.membership import find_on_other_object
from omni.correspondences.sources import RIGID
from omni.correspondences.tracker import FlowTracker

Y, X = np.indices(SIZE) + 0.5
NUM_FRAMES = 20
HIDDEN = slice(8, 13)
SPEED_PX = 3
QUERIES = FrameQueries(np.zeros(3, int), np.float32([(30, 48), (24, 40), (34, 56)]))


@pytest.fixture(autouse=True)
def one_shot(monkeypatch):
    """A large object that vanishes at once would look like a cut."""
    monkeypatch.setattr("omni.preprocess.job.find_cuts", lambda frames: [])


def open_tracker(folder, spin=0.0, bend=0.0):
    """Return a tracker of a textured ellipse that is hidden for longer than flow can bridge."""
    frames = pan(NUM_FRAMES, 0, 0)[..., None] * [0.5, 0.6, 0.5]
    labels = np.zeros(frames.shape[:3], np.uint8)
    for t in np.delete(range(NUM_FRAMES), HIDDEN):
        across = X - 30 - SPEED_PX * t - bend * (t - 10) * (Y - 48) ** 2
        mask = np.hypot(across / 17, (Y - 48) / 26) < 1
        texture = shift(pan(1)[0][::-1], (0, (SPEED_PX + spin) * t), mode="grid-wrap")
        frames[t, mask] = texture[mask, None] * [1, 0.7, 0.2]
        labels[t] = mask
    clip = Table(frames.clip(0, 255).astype(np.uint8), labels)
    store = preprocess_table(folder, clip, "flow.max_gap=2")
    with store.stage("objects", "key", {"objects": (labels.shape, np.uint8)}, NUM_FRAMES) as stage:
        stage.arrays["objects"][:] = labels
    return FlowTracker(store, load_config("cpu", SETTINGS))


def test_a_rigid_object_carries_its_points_through_an_occlusion(tmp_path):
    tracker = open_tracker(tmp_path)
    tracks = tracker.track(QUERIES)
    truth = QUERIES.xy[:, None] + np.outer(range(NUM_FRAMES), (SPEED_PX, 0))
    assert np.abs(tracks.xy - truth).max() < 1.5
    assert not tracks.confidence[:, HIDDEN].any()
    assert tracks.confidence[:, HIDDEN.stop :].min() > 0.5
    assert tracks.sigma[:, -1].min() > 1.5, "the spin is unknown"
    assert not (tracks.source[:, : HIDDEN.start] == RIGID).any(), "flow is more precise"

    alone = FlowTracker(tracker.store, tracker.config).track(QUERIES.subset([1]))
    assert alone.xy[0] == pytest.approx(tracks.xy[1], abs=1e-3)

    switched_off = load_config(tracker.config, ["tracking.rigid_objects=false"])
    assert not (FlowTracker(tracker.store, switched_off).track(QUERIES).source == RIGID).any()


@pytest.mark.parametrize("trait", [{"spin": 1.5}, {"bend": 0.005}], ids=["ball", "body"])
def test_nothing_is_carried_if_the_texture_turns_or_the_outline_bends(tmp_path, trait):
    assert not (open_tracker(tmp_path, **trait).track(QUERIES).source == RIGID).any()


@pytest.mark.parametrize(
    ("start", "end", "expected"),
    [(20, 60, True), (20, 30, False), (20, 90, False), (20, 40, False), (39, 60, False)]
    + [(20, 111, False), (90, 60, False)],
    ids=["other", "own", "no object", "to an outline", "from an outline", "thin", "background"],
)
def test_a_position_is_rejected_only_well_within_another_object(start, end, expected):
    labels = np.zeros((1, 256, 256), np.uint8)
    labels[..., :40] = 1
    labels[..., 40:80] = 2
    labels[..., 110:113] = 2
    frames = np.zeros(1, int)
    queries = FrameQueries(frames, np.float32([(start, 50)]))
    assert find_on_other_object(labels, queries, frames, np.float32([[(end, 50)]])) == expected
