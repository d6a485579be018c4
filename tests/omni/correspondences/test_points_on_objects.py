"""A point stays on its object, and a rigid object carries the points that flow has lost."""

import numpy as np
import pytest
from footage import SIZE, pan
from plain_table import SETTINGS, Table, label_objects, preprocess_table
from scipy.ndimage import shift

from omni.config import load_config
from omni.correspondences.interface import FrameQueries
from omni.correspondences.membership import check_membership, find_on_other_object
from omni.correspondences.sources import OWN, RIGID
from omni.correspondences.tracker import FlowTracker

Y, X = np.indices(SIZE) + 0.5
NUM_FRAMES = 20
HIDDEN = slice(8, 13)
SPEED_PX = 3
QUERIES = FrameQueries(np.zeros(3, int), np.float32([(30, 48), (24, 40), (34, 56)]))


@pytest.fixture(autouse=True)
def one_shot(monkeypatch):
    """A large object that vanishes at once would look like a cut."""
    monkeypatch.setattr("omni.pipeline.stages.frames.find_discontinuities", lambda frames: ([], []))


def open_tracker(folder, spin=0.0, bend=0.0, is_planned=True):
    """Return a tracker of a textured ellipse that is hidden for longer than flow can bridge."""
    frames = pan(NUM_FRAMES, 0, 0)[..., None] * [0.5, 0.6, 0.5]
    labels = np.zeros(frames.shape[:3], np.uint8)
    for t in np.delete(range(NUM_FRAMES), HIDDEN):
        across = X - 30 - SPEED_PX * t - bend * (t - 10) * (Y - 48) ** 2
        mask = np.hypot(across / 17, (Y - 48) / 26) < 1
        texture = shift(pan(1)[0][::-1], (0, (SPEED_PX + spin) * t), mode="grid-wrap")
        frames[t, mask] = texture[mask, None] * [1, 0.7, 0.2]
        labels[t] = mask
    return prepare_tracker(folder, frames, labels, is_planned)


def prepare_tracker(folder, frames, labels, is_planned=True):
    clip = Table(frames.clip(0, 255).astype(np.uint8), labels)
    store = preprocess_table(folder, clip, "flow.max_gap=2")
    label_objects(store, labels, is_planned)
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


def test_labels_that_only_an_application_has_asked_for_change_no_track(tmp_path):
    tracker = open_tracker(tmp_path, is_planned=False)
    with_labels = tracker.track(QUERIES)
    del tracker.store.manifest["stages"]["objects"]
    without = FlowTracker(tracker.store, tracker.config).track(QUERIES)
    assert np.array_equal(with_labels.xy, without.xy)
    assert np.array_equal(with_labels.confidence, without.confidence)


def test_a_textured_part_keeps_its_own_motion_on_a_plain_object(tmp_path):
    frames = pan(10, 0, 0)[..., None] * [0.5, 0.6, 0.5]
    labels = np.zeros(frames.shape[:3], np.uint8)
    for t in range(10):
        labels[t, 10:86, 8 + t : 108 + t] = 1
        frames[t, labels[t] > 0] = 225
        frames[t, 36:60, 20 + 3 * t : 44 + 3 * t] = pan(1)[0, :24, :24, None]
    tracker = prepare_tracker(tmp_path, frames, labels)
    tracks = tracker.track(FrameQueries(np.zeros(2, int), np.float32([(32, 48), (52, 48)])))
    assert tracks.xy[:, -1, 0] - tracks.xy[:, 0, 0] == pytest.approx((27, 9), abs=1)
    assert tracks.source[1, -1] == RIGID, "the plain point next to it is carried"


@pytest.mark.parametrize("is_shadow", [False, True])
def test_a_mask_that_is_drawn_through_a_post_shows_nothing_behind_it(tmp_path, is_shadow):
    frames = pan(14, 0, 0)[..., None] * [0.5, 0.6, 0.5]
    labels = np.zeros(frames.shape[:3], np.uint8)
    for t in range(14):
        labels[t, 24:72, 6 + 4 * t : 60 + 4 * t] = 1
        frames[t, labels[t] > 0] = (120 + 0.4 * pan(1)[0, :48, :54].reshape(-1, 1)) * [1, 0.4, 0.3]
    post = frames[:, :, 64:78]
    post[:] = 0.45 * post if is_shadow else (30, 60, 200)
    tracker = prepare_tracker(tmp_path, frames, labels)
    tracks = tracker.track(FrameQueries(np.zeros(1, int), np.float32([(43, 48)])))
    assert (tracks.visibility[0, [4, 7, 11]] > 0.5).tolist() == [True, is_shadow, True]


@pytest.mark.parametrize(
    ("x", "color", "is_drawn", "expected"),
    [
        (100, 60, False, True),
        (100, 200, False, False),
        (100, 200, True, True),
        (42, 60, True, False),
    ],
    ids=["left behind", "on a part that an automatic mask misses", "look-alike", "at the outline"],
)
def test_a_position_far_from_its_object_is_off_it_on_the_background_too(
    write_store, tmp_path, x, color, is_drawn, expected
):
    frames = 0.5 * pan(2, 0, 0)[..., None].repeat(3, -1)
    labels = np.zeros(frames.shape[:3], np.uint8)
    labels[..., :40] = 1
    frames[0, 40:56, 12:28] = 200
    frames[1, 40:56, x - 8 : x + 8] = color
    flows = dict.fromkeys([(0, 1), (1, 0)], np.zeros((*SIZE, 2), np.float32))
    store = write_store(tmp_path, frames.astype(np.uint8), [*flows], flows)
    name = "masks" if is_drawn else "objects"
    with store.stage(name, "key", {name: (labels.shape, np.uint8)}, len(labels)) as stage:
        stage.arrays[name][:] = labels
    store.update_manifest(planned=[name])

    queries = FrameQueries(np.zeros(1, int), np.float32([(20, 48)]))
    position = np.ones(1, int), np.float32([[(x, 48)]]), np.full((1, 1), OWN)
    assert check_membership(store, queries, *position).item() == expected


@pytest.mark.parametrize(
    ("object_color", "expected"), [(200, False), (100, True)], ids=["included wall", "camouflage"]
)
def test_color_excuses_a_point_at_a_given_outline_only_if_it_is_not_the_objects(
    write_store, tmp_path, object_color, expected
):
    frames = np.full((2, *SIZE, 3), 100, np.uint8)
    labels = np.zeros(frames.shape[:3], np.uint8)
    for t, left in enumerate((40, 90)):
        frames[t, :, left + 2 : left + 20] = object_color
        labels[t, :, left : left + 20] = 1
    flows = dict.fromkeys([(0, 1), (1, 0)], np.zeros((*SIZE, 2), np.float32))
    store = write_store(tmp_path, frames, [*flows], flows)
    with store.stage("masks", "key", {"masks": (labels.shape, np.uint8)}, len(labels)) as stage:
        stage.arrays["masks"][:] = labels
    store.update_manifest(planned=["masks"])

    queries = FrameQueries(np.zeros(1, int), np.float32([(40.5, 48)]))
    position = np.ones(1, int), queries.xy[None], np.full((1, 1), OWN)
    assert check_membership(store, queries, *position).item() == expected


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
