"""Tracks whose appearance contradicts their query are reported as lost."""

from pathlib import Path
from types import SimpleNamespace

import cv2
import numpy as np
import pytest
import torch
from fits import get_field, make_factory, make_predictor, make_query_config, make_trainer
from footage import pan

from omni.config import load_config
from omni.correspondences.contradiction import ColorCheck
from omni.geometry.region import Region
from omni.geometry.timeline import Timeline
from omni.io.tracks.api import Tracks
from omni.tracking.edits.edit import Edit
from omni.tracking.edits.explanation import explain_track
from omni.tracking.edits.predictor import CorrectedPredictor
from omni.tracking.lost_tracks import judge_points, log_points, warn_about_lost_tracks

BALL = np.array([(20.5 + 14 * t, 40.5 + 3 * t) for t in range(5)])
"""Centers (x, y) of the ball in processing pixels, which are two original pixels."""

QUERIES = np.array([(0, 81, 41), (0, 150, 200)], np.float32)
"""The ball and the ground."""


def draw_ball(center, color=(250, 240, 40)):
    frame = np.repeat(pan(1)[0][..., None] / 2 + 40, 3, -1).astype(np.uint8)
    return cv2.circle(frame, np.int32(center).tolist(), 4, color, -1)


@pytest.fixture(scope="module")
def store(write_store, tmp_path_factory):
    """A ball that the flow misses: it shows a consistently static scene."""
    frames = np.stack([draw_ball(center) for center in BALL])
    pairs = [(i, j) for i in range(5) for j in range(5) if abs(i - j) in (1, 2)]
    flows = dict.fromkeys(pairs, np.zeros((*frames.shape[1:3], 2), np.float32))
    return write_store(tmp_path_factory.mktemp("ball"), frames, pairs, flows)


@pytest.fixture(scope="module")
def predictor(store):
    return make_predictor(store)


@pytest.fixture(scope="module")
def field(store):
    """A field that has missed the ball too, since it starts from the flow."""
    config = load_config("cpu", ["sampling.num_tracks=200", "optim.warm_start_steps=0"])
    return get_field(make_trainer(store, config, store.run / "c.safetensors", torch.device("cpu")))


@pytest.mark.parametrize("source", ["flow", "fused", "field"])
def test_lost_ball_is_not_visible_and_is_reported(source, field, store, caplog):
    field = None if source == "flow" else field
    predictor = make_predictor(store, field, source="fused" if source == "flow" else source)
    tracks = predictor.tracks(QUERIES)
    assert tracks.visible.tolist() == [[True] + [False] * 4, [True] * 5]
    error = np.linalg.norm(tracks.tracks[0] - 2 * BALL, axis=-1)
    assert (error < 2.5 * tracks.sigma[0]).all() and tracks.sigma[1].max() < 2
    assert not predictor.tracks(QUERIES[:1], np.array([2.6, 1.2])).visible.any()
    assert warn_about_lost_tracks(tracks, predictor.rules.scene) == ["#0 at 0,81,41 in frames 1-4"]
    (message,) = caplog.messages
    assert "1 of 2 tracks (#0)" in message
    assert (
        "appearance"
        in explain_track(CorrectedPredictor(predictor), field, QUERIES[0]).invisible_reason[3]
    )


def test_without_the_color_check_the_lost_ball_stays_visible(store):
    config = load_config(make_query_config(), ["tracking.color_check=false"])
    assert make_factory(store).build(config, None).tracks(QUERIES).visible.all()


def test_a_point_is_hidden_on_another_object_unless_membership_is_off(store, monkeypatch):
    labels = np.full(store.frames.shape[:3], 2, np.uint8)
    labels[0] = 1
    monkeypatch.setattr(type(store), "tracked_labels", labels)
    for is_on in True, False:
        config = load_config(make_query_config(), [f"tracking.membership={is_on}"])
        visible = make_factory(store).build(config, None).tracks(QUERIES[1:]).visible
        assert visible[0, 1:].tolist() == [not is_on] * 4


@pytest.mark.parametrize("reason", [None, "returns", "leaves", "covered", "few times"])
def test_point_that_vanishes_at_once_is_reported(store, predictor, caplog, monkeypatch, reason):
    tracks = predictor.tracks(QUERIES[1:])
    tracks.visible[0, 1:], tracks.visibility[0, 1:], tracks.confidence[0, 1:] = False, 0.3, 0.1
    tracks.visible[0, 4] = reason == "returns"
    tracks.tracks[0, 1:] += 1000 * (reason == "leaves")
    labels = np.zeros(store.frames.shape[:3], np.uint8)
    labels[1:] = 2 if reason == "covered" else 255
    monkeypatch.setattr(type(store), "tracked_labels", labels)
    lost = warn_about_lost_tracks(
        tracks.select_times(np.arange(3)) if reason == "few times" else tracks,
        predictor.rules.scene,
    )
    assert ("0,150,200 in frames 1-4" in lost[0]) if reason is None else not caplog.messages


def summarize(count, change):
    """Judge points that start in frame 1130 of 1100-1159 in 1080p, after changing their tracks."""
    shape = count, 60
    timeline = Timeline.uniform(60).renumber(1100)
    tracks = Tracks(
        np.full((*shape, 2), 99.0),
        *(np.ones(shape, kind) for kind in (bool, float, float, float)),
        query_points=np.float32([(30, 99, 99)] * count),
        size=(1080, 1920),
        timeline=timeline,
        lost=np.zeros(shape, bool),
    ).with_names([f"leg{k}" for k in range(count)])
    change(tracks)
    region = Region((1080, 1920), (0, 0), (1080, 1920), (144, 256))
    store = SimpleNamespace(region=region, timeline=timeline, tracked_labels=None)
    summary = judge_points(tracks, SimpleNamespace(store=store))
    log_points(summary, Path("my run"))
    return summary


def test_the_summary_names_the_doubtful_points_and_their_source_frames(caplog):
    def change(tracks):
        tracks.sigma[0, 40:] = 27  # left behind on a plain floor, with all confidence
        tracks.confidence[1, :12] = tracks.confidence[1, 45:] = 0.3
        tracks.lost[2, 33:35] = True
        tracks.sigma[3, 35:42] = 99  # it recovers soon
        tracks.sigma[4] = 24  # under 6 px at a short side of 256 px
        tracks.visible[5:, 40:] = False
        tracks.confidence[5:, 40:] = 0
        tracks.visibility[5, 40:] = 0.1  # covered, but its position is known
        tracks.visibility[6, 40:], tracks.sigma[6, 40:] = 0, 99  # out of the frame

    summary = summarize(7, change)
    assert summary["doubtful"][0] == {
        "name": "leg1",
        "query": "30,99,99",
        "from_frame": 1145,
        "until_frame": 1111,
        "frames": "1100-1111, 1145-1159",
        "share": 0.45,
    }
    assert caplog.messages[0].splitlines() == [
        "your points: 3 of 7 are doubtful. Check and pin them in `omni view 'my run'`",
        "  leg1: until frame 1111 and from frame 1145, in 45% of the frames",
        "  leg0: from frame 1140, in 33% of the frames",
        "  leg2: from frame 1133, in 3% of the frames",
    ]


def test_the_summary_stays_short_however_many_points_are_doubtful(caplog):
    summary = summarize(1200, lambda tracks: tracks.sigma.fill(99))
    assert (summary["num_doubtful"], len(summary["doubtful"])) == (1200, 1000)
    lines = caplog.messages[0].splitlines()
    assert len(lines) == 8 and "and 1194 more" in lines[-1]


def test_pins_restore_the_frames_in_which_they_bring_the_track_back(predictor):
    x, y = 2 * BALL[2]
    predictor = CorrectedPredictor(predictor).with_corrections(
        [Edit("pin", (0.0, 81.0, 41.0), 2, x=x, y=y)]
    )
    tracks = predictor.tracks(QUERIES[:1])
    on_ball = np.linalg.norm(tracks.tracks[0] - 2 * BALL, axis=-1) < 12
    assert on_ball[2] and not on_ball[4]
    assert tracks.visible[0].tolist() == on_ball.tolist()


def test_imported_track_confirms_a_change_of_appearance(store, predictor):
    """The other tracker says that the query stays where it is, so the ball was a light spot."""
    other = predictor.tracks(QUERIES)
    other.visible[:], other.sigma[:] = True, 1
    assert make_predictor(store, matches=other).tracks(QUERIES).visible.all()


def test_an_imported_track_elsewhere_changes_no_verdict(store, predictor):
    other = predictor.tracks(np.float32([(0, 5, 5)]))
    alone, beside = predictor.tracks(QUERIES), make_predictor(store, matches=other).tracks(QUERIES)
    assert not alone.visible.all()
    np.testing.assert_allclose(beside.visibility, alone.visibility, atol=0.01)


CHANGES = {
    "exposure": lambda frame: 0.4 * frame,
    "flash": lambda frame: frame + 90,
    "white balance": lambda frame: frame * (1.2, 0.7, 1),
    "shadow": lambda frame: frame * np.where(np.arange(128) < 85, 0.4, 1)[:, None],
    "blur": lambda frame: cv2.blur(frame, (15, 1)),
    "noise": lambda frame: frame + np.random.default_rng(0).normal(0, 12, frame.shape),
    "rotation": lambda frame: cv2.warpAffine(
        frame, cv2.getRotationMatrix2D((60, 48), 130, 1), (128, 96), borderMode=cv2.BORDER_REFLECT
    ),
}


@pytest.mark.parametrize("change", CHANGES)
@pytest.mark.parametrize("color", [(250, 240, 40), (40, 90, 250)])
def test_only_a_different_surface_contradicts(change, color):
    changed = CHANGES[change](draw_ball((60, 48), color).astype(np.float32))
    frames = np.stack([draw_ball((30, 30), color), changed.clip(0, 255).astype(np.uint8)])
    assert check_new_and_old_position(frames) == [False, True]


def check_new_and_old_position(frames):
    """Return whether the second frame contradicts the ball where it is, and where it was."""
    found = ColorCheck(frames).find_contradictions(
        torch.zeros(2, dtype=torch.long),
        torch.full((2, 2), 30.5),
        np.array([1]),
        torch.tensor([[(60.5, 48.5)], [(30.5, 30.5)]]),
        torch.ones((2, 1), dtype=torch.bool),
    )
    return found[:, 0].tolist()


def test_a_plain_object_that_is_larger_than_a_patch_is_reported_lost():
    frames = [cv2.circle(draw_ball(xy), xy, 14, (250, 240, 40), -1) for xy in ((30, 30), (60, 48))]
    assert check_new_and_old_position(np.stack(frames)) == [False, True]


def test_a_lost_object_of_another_hue_is_reported_on_strongly_textured_ground():
    """Such ground raises the noise level so far that the colors alone would be tolerated."""
    grain = cv2.GaussianBlur(np.random.default_rng(0).normal(size=(96, 128)), (0, 0), 1)
    ground = np.dstack([128 + 30 * grain / grain.std()] * 3).clip(0, 255).astype(np.uint8)
    frames = [
        cv2.circle(np.roll(ground, pan, axis=1), xy, 9, (190, 90, 70), -1)
        for pan, xy in ((0, (30, 30)), (5, (60, 48)))
    ]
    assert check_new_and_old_position(np.stack(frames)) == [False, True]
