"""The quality summary states facts, and warns only on evidence of a fault."""

import json
import re

import cv2
import numpy as np
import pytest
from footage import pan
from plain_table import SETTINGS, label_as_static, preprocess_table, render_table
from tensorboard.backend.event_processing.event_accumulator import EventAccumulator

import omni
from omni.config import Config, load_config
from omni.pipeline.outputs.probes import place_probes
from omni.pipeline.outputs.quality import assess_quality, log_quality, summarize_quality
from omni.pipeline.run import Run
from scripts.synthetic.clip import make_clip


@pytest.fixture
def assess(write_store, tmp_path, monkeypatch):
    """Assess a static clip of frames 1001 to 1012, whose flow is inconsistent in a region."""

    def assess(
        broken=(), region=np.s_[:], labels=None, black=(), damaged=(), painted=None, noise=()
    ):
        frames = np.repeat(pan(12, 0, 0)[:, :48, :64, None], 3, -1).astype(np.uint8)
        frames[list(black)] = 0
        for t in noise:
            frames[t] = np.random.default_rng(t).integers(256, size=(48, 64, 1))
        if painted is not None:
            frames[painted] = 255, 0, 0
        pairs = [(i, j) for i in range(12) for j in range(12) if abs(i - j) == 1]
        flows = {pair: np.zeros((48, 64, 2), np.float32) for pair in pairs}
        for pair in pairs:
            flows[pair][region] = 3 * bool(set(pair) & set(broken))
        store = write_store(tmp_path, frames, pairs, flows)
        store.manifest["video"]["frames"]["numbers"] = list(range(1001, 1013))
        monkeypatch.setattr(type(store), "tracked_labels", labels)
        monkeypatch.setattr(type(store), "damaged_frames", np.isin(range(12), damaged))
        monkeypatch.setattr(Run, "store", store)
        return assess_quality(Run(tmp_path, Config(device="cpu")).unrefined())

    return assess


def test_good_result_gives_no_warning(assess, caplog):
    log_quality(record := assess())
    assert record["shares"]["tracked"] == 1 and record["suggestion"] is None and not caplog.messages


def test_a_background_that_flow_loses_for_good_is_reported(assess, caplog):
    log_quality(record := assess(broken=range(5, 12)))
    assert record["objects"]["0"]["tracked"] < 0.5 and "optical flow fails" in record["warnings"][0]
    assert json.loads(json.dumps(record)) == record


def test_a_frame_at_which_all_tracks_end_is_named(assess, caplog):
    log_quality(assess(broken=(5,)))
    assert "tracks end before frames 1006" in caplog.text


def test_points_that_stay_behind_warn_only_if_their_appearance_changes(assess, caplog):
    labels = np.zeros((12, 48, 64), np.uint8)
    labels[:, 30:40, 40:50] = 5
    for t in range(12):  # the flow is 0 everywhere, and consistent
        labels[t, 10:18, 10 + 2 * t : 18 + 2 * t] = 3
    assert not assess(labels=labels)["warnings"], "the mask may be wrong"
    log_quality(record := assess(labels=labels, painted=labels == 3))
    assert "100% on object 3" in caplog.text and "pin the tracks" in record["suggestion"]
    assert record["objects"]["5"]["tracked"] == 1
    assert all("object 3" in warning for warning in record["warnings"])


@pytest.mark.parametrize("has_masks", [True, False])
def test_true_tracks_do_not_warn_unless_an_object_is_left_behind(tmp_path, has_masks):
    clip = make_clip("demo", 16, (72, 96))
    masks = clip.segmentation if has_masks else None
    run = omni.track(clip.video, tmp_path, config="draft", masks=masks, previews=False)
    queries = place_probes(run.store, np.ones(16, bool), run.queries())
    xy, visible = clip.track(queries)
    tracks = omni.Tracks(
        np.float32(xy), visible, *[np.float32(visible)] * 3, queries, clip.size, run.store.timeline
    )
    record, ball = summarize_quality(run, tracks), clip.segmentation[*queries.astype(int).T] == 2
    assert not record["warnings"] and record["suggestion"] is None
    if has_masks:  # the ball turns, and rolls out of the frame
        fate = record["objects"]["2"]
        assert fate["tracked"] > 0.3 and fate["hidden"] > 0
        assert fate["lost"] == 0, "a point that has turned away is not lost"
    tracks.tracks[ball], tracks.visible[ball] = queries[ball, None, :0:-1], True
    assert "another appearance" in summarize_quality(run, tracks)["warnings"][0]


def test_frames_of_noise_warn_although_their_flow_is_consistent(assess):
    record = assess(noise=range(9, 12))
    assert "optical flow fails in frames 1010-1012" in record["warnings"]
    assert record["reliable"] == pytest.approx(0.75, abs=0.02)


def test_a_black_video_is_not_tracked(assess, caplog):
    log_quality(record := assess(black=range(12)))
    assert record["shares"]["tracked"] == 0 and "blank frames: 1001-1012" in caplog.text


def test_blank_and_damaged_frames_are_named_and_count_as_untracked(assess, caplog):
    log_quality(record := assess(black=(0, 1), damaged=(8,)))
    assert record["blank_frames"] == [1001, 1002] and record["damaged_frames"] == [1009]
    assert (
        record["reliable"] == pytest.approx(0.75, abs=0.02)
        and "damaged frames: 1009" in caplog.text
    )


@pytest.mark.parametrize("is_ball", [False, True])
def test_a_lost_object_in_plain_view_warns_unless_it_may_have_turned(assess, tmp_path, is_ball):
    _, y, x = np.indices((12, 48, 64))
    assess(labels=np.uint8(np.hypot(x - 30, (y - 24) * (1 if is_ball else 2)) < 16))
    run = Run(tmp_path, Config(device="cpu")).unrefined()
    tracks = run.tracks([(0, 48, x) for x in range(44, 76, 4)])
    assert not summarize_quality(run, tracks)["warnings"]
    tracks.visible[:6, 4:] = False
    tracks.sigma[:4, 4:] = 40
    tracks.confidence[6, 4:] = 0.3
    record = summarize_quality(run, tracks)
    counts = {"tracked": 8 * 3 + 8, "uncertain": 8, "hidden": 2 * 8, "lost": 4 * 8}
    assert record["shares"] == {name: round(count / 88, 3) for name, count in counts.items()}
    assert ("object 1 is in plain view" in str(record["warnings"])) != is_ball


def test_an_object_comes_first_and_counts_by_its_area(assess, tmp_path):
    labels = np.zeros((12, 48, 64), np.uint8)
    labels[:, :24, :16] = 1
    assess(labels=labels)
    run = Run(tmp_path, Config(device="cpu")).unrefined()
    tracks = run.tracks([(0, 10, 10), (0, 20, 20), (0, 70, 90)])
    tracks.visible[:2, 1:] = False
    record = summarize_quality(run, tracks)
    assert record["shares"]["hidden"] == 1 / 8
    assert record["summary"][1:3] == [
        "object 1: 0% tracked, 0% uncertain, 100% hidden, 0% lost",
        "background: 100% tracked, 0% uncertain, 0% hidden, 0% lost",
    ]


def test_a_truncated_fit_gets_advice_that_helps(tmp_path):
    video = make_clip("demo", 16, (72, 96)).video
    settings = ["optim.steps=10", "optim.warm_start_steps=2"]
    # The last steps of so short a fit do not always gain, depending on the seed and the processor.
    for seed in range(5):
        overrides = [*settings, f"seed={seed}"]
        run = omni.optimize(video, tmp_path, config="draft", overrides=overrides, previews=False)
        before = run.report["stages"]
        advice = re.findall(r"--set (optim[\w.=]+)", before["quality"]["suggestion"] or "")
        if advice:
            break
    after = omni.optimize(run, overrides=advice).report["stages"]
    assert after["fit"]["held_out"][0]["median"] < 0.8 * before["fit"]["held_out"][0]["median"]
    assert "optim." not in str(after["quality"]["suggestion"])

    [logged] = EventAccumulator(str(run.paths.tensorboard)).Reload().Scalars("result/tracked")
    assert logged.value == pytest.approx(after["quality"]["shares"]["tracked"])


def test_a_ruined_fit_is_not_told_to_run_longer(tmp_path):
    settings = [f"optim.lr_{name}=10" for name in ("bijection", "warm_start", "volume")]
    settings += ["optim.steps=10", "optim.warm_start_steps=10"]
    video = make_clip("demo", 8, (72, 96)).video
    run = omni.optimize(video, tmp_path, config="draft", overrides=settings, previews=False)
    record = run.report["stages"]["quality"]
    assert "the fit has failed" in record["warnings"] and "optim.steps" not in record["suggestion"]


def test_dense_tracks_of_a_blank_frame_warn(tmp_path, caplog):
    video = make_clip("demo", 6, (72, 96)).video.copy()
    video[0] = 0
    run = omni.track(video, tmp_path / "run", config="draft", previews=False)
    for frame in 1, 0:
        omni.export(run, tmp_path / "dense.npz", dense=True, frame=frame)
        assert ("is blank" in caplog.text) == (frame == 0)


@pytest.mark.parametrize("is_held", [False, True])
def test_a_table_under_a_shadow_warns_only_if_it_drifts(tmp_path, monkeypatch, is_held):
    table = render_table()
    store = preprocess_table(tmp_path, table)
    if is_held:
        label_as_static(store, table.masks)
    monkeypatch.setattr(Run, "store", store)
    record = assess_quality(Run(tmp_path / "run", load_config("cpu", SETTINGS)).unrefined())
    assert bool(record["warnings"]) != is_held
    assert ("moves without evidence" in str(record["warnings"])) != is_held


def test_points_that_leave_the_frame_with_their_object_are_not_lost(assess, tmp_path):
    labels = np.zeros((12, 48, 64), np.uint8)
    labels[:, :30, 24:36] = 1
    assess(labels=labels)
    run = Run(tmp_path, Config(device="cpu")).unrefined()
    tracks = run.tracks([(0, y, 60) for y in range(4, 20, 4)])
    tracks.visible[:, 4:] = False
    assert summarize_quality(run, tracks)["warnings"]
    tracks.tracks[:, 4:, 1] -= 30
    assert not summarize_quality(run, tracks)["warnings"]


def test_noisy_frames_whose_motion_is_pooled_do_not_warn_of_the_flow(tmp_path):
    scene = cv2.GaussianBlur(np.random.default_rng(0).normal(size=(120, 160)), (0, 0), 4)
    scene = (1 + 0.4 * scene / scene.std()).clip(0.1)
    counts = np.random.default_rng(1).poisson(
        [1.5 * scene[:96, 3 * t :][:, :128] for t in range(4)]
    )
    video = np.uint8((45 * counts).clip(0, 255))[..., None].repeat(3, -1)
    settings = {"config": "draft", "overrides": ["data.resolution=0"], "previews": False}
    run = omni.track(video, tmp_path / "run", **settings)
    assert "flow fails" not in str(run.report["stages"]["quality"]["warnings"])
    assert run.tracks(np.float32([(0, 48, 70)])).tracks[0, -1] == pytest.approx((61, 48), abs=1.5)
