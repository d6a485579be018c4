"""With `effort=auto`, the networks run where flow loses a subject, and objects come on demand."""

import logging

import numpy as np
import pytest
from footage import SIZE, pan
from locks import lock_in_other_process
from plain_table import preprocess_table, render_table
from stopping import interrupted_at

import omni
from omni.config import load_config, presets
from omni.correspondences.trouble import REACH_FRAMES
from omni.errors import OmniError
from omni.geometry.labels import resize_nearest
from omni.pipeline.preprocessing import prepare
from omni.preprocess.objects.regions import measure_iou
from omni.preprocess.objects.stage import match_numbers
from omni.preprocess.pretrained.dinov2 import DinoV2
from omni.preprocess.pretrained.sam2 import Sam2
from omni.preprocess.pretrained.weights import Weights
from omni.storage.effort import Need, plan_need_cells

SETTINGS = """
    data.resolution=0 flow.provider=dis flow.workers=1 flow.max_gap=4 flow.key_frame_motion=0
    threads=1 sampling.num_tracks=600 objects.cutouts=0
""".split()
NO_NETWORKS = "objects.provider=none", "descriptors.provider=none"


def render(count, boiling=(), is_easy_shown=True):
    """Return the frames and labels of two balls that circle over a panning ground.

    The texture of ball 2 is new in each of the frames `boiling`, so no flow can follow it there.
    Without such frames, that ball is left out.
    """
    y, x = np.indices(SIZE)
    frames, labels = pan(count, 1, 0)[..., None] * [0.5, 0.6, 0.5], np.zeros((count, *SIZE), "u1")
    textures = pan(count + 1, 3, 4)[:, ::-1]
    for t in range(count):
        shift = round(14 * np.cos(t / 4)), round(8 * np.sin(t / 4))
        balls = {1: (32, 26, (170, 10, 0), 0)} if is_easy_shown else {}
        if len(boiling):
            balls[2] = 92, 68, (0, 20, 170), t + 1 if t in boiling else 0
        for label, (column, row, color, look) in balls.items():
            mask = np.hypot(x - column - shift[0], y - row - shift[1]) < 15
            texture = np.roll(textures[look], np.add(shift, 17 * look), (1, 0))
            frames[t, mask] = np.add(color, 0.7 * texture[mask, None] - 40)
            labels[t, mask] = label
    return frames.clip(0, 255).astype(np.uint8), labels


def preprocess(folder, frames, *settings):
    folder.mkdir(exist_ok=True)
    np.save(folder / "clip.npy", frames)
    config = load_config("cpu", [*SETTINGS, *settings])
    return prepare(folder / "clip.npy", folder / "run", config, progress=False)


def read_needs(store, need):
    return np.array([store.read_needs(t, need) for t in store.span])


def track(folder, frames, *settings):
    np.save(folder / "clip.npy", frames)
    overrides = [*SETTINGS, *settings]
    return omni.track(
        folder / "clip.npy", folder / "run", config="cpu", overrides=overrides, previews=False
    )


@pytest.fixture
def small_sam2(sam2, monkeypatch):
    monkeypatch.setattr("omni.preprocess.objects.crops.CPU_INPUT_SIDE_PX", 224)


def test_only_the_presets_for_a_cpu_spare_effort():
    assert {name for name in presets() if load_config(name).effort == "auto"} == {"cpu", "draft"}


def test_each_subject_is_judged_by_its_own_chains(tmp_path):
    frames, labels = render(12, boiling=range(12))
    store = preprocess(tmp_path, frames, *NO_NETWORKS)
    troubled, moving = read_needs(store, Need.TROUBLED), read_needs(store, Need.MOVING)
    assert troubled[labels == 2].mean() > 0.8 and troubled[labels == 1].mean() < 0.02
    assert moving[labels == 1].mean() > 0.7 and moving[labels == 0].mean() < 0.05
    assert not read_needs(store, Need.PLAIN).any()


def test_the_decision_and_the_appearance_model_stay_near_the_trouble(tmp_path, expose_weights):
    expose_weights("dinov2"), expose_weights("resnet18")
    count = 2 * REACH_FRAMES + 24
    frames, _ = render(count, boiling=range(count - 8, count), is_easy_shown=False)
    store = preprocess(tmp_path / "whole", frames, "objects.provider=none")
    is_troubled = store.find_needy_frames(Need.TROUBLED)
    assert is_troubled[-6:-2].all() and not is_troubled[: count - 8 - REACH_FRAMES].any()
    assert 8 < store.described_frames[0] <= is_troubled.argmax() - 12
    assert store.read_appearance(store.described_frames[-1]).any()

    start = preprocess(tmp_path / "start", frames[: REACH_FRAMES + 8], *NO_NETWORKS)
    assert np.array_equal(start.read_array("effort")[:4], store.read_array("effort")[:4])


def test_an_interrupted_decision_resumes_to_the_same_map(tmp_path):
    frames, _ = render(10, boiling=range(10))
    expected = preprocess(tmp_path / "whole", frames, *NO_NETWORKS).read_array("effort")
    with interrupted_at("effort", 5):
        preprocess(tmp_path / "parts", frames, *NO_NETWORKS)
    assert np.array_equal(
        preprocess(tmp_path / "parts", frames, *NO_NETWORKS).read_array("effort"), expected
    )


def test_a_plain_table_is_flagged_although_no_chain_is_lost_on_it(tmp_path):
    table = render_table()
    plain = read_needs(preprocess_table(tmp_path, table), Need.PLAIN)
    assert plain[table.masks].mean() > 0.5 and plain[~table.masks].mean() < 0.1


def test_an_easy_clip_loads_no_network_and_reports_its_subject(tmp_path, monkeypatch):
    def refuse(*_, **__):
        raise AssertionError("a network was loaded")

    monkeypatch.setattr(Sam2, "__init__", refuse)
    monkeypatch.setattr(DinoV2, "__init__", refuse)
    monkeypatch.setattr(
        "omni.preprocess.pretrained.weights._download", lambda name, _: tmp_path / name
    )
    monkeypatch.setattr(Weights, "name", "any")
    quality = track(tmp_path, render(10)[0]).report["stages"]["quality"]
    assert quality["effort"] == [] and "tracked by optical flow alone" in quality["summary"]
    assert list(quality["objects"]) == ["moving", "0"]
    assert quality["objects"]["moving"]["tracked"] > 0.8
    assert quality["summary"][1].startswith("moving subjects: ")


def test_the_full_effort_describes_an_easy_clip(tmp_path, expose_weights):
    expose_weights("dinov2"), expose_weights("resnet18")
    store = preprocess(tmp_path, render(6)[0], "effort=full", "objects.provider=none")
    assert not store.has_effort_map and store.described_frames.tolist() == [1, 4]


def test_objects_on_demand_keep_their_numbers_and_change_no_track(
    tmp_path, small_sam2, caplog, monkeypatch
):
    frames, labels = render(9, boiling=[99])
    needs = [Need.UNSTABLE * resize_nearest(mask, plan_need_cells(SIZE)) for mask in labels == 2]
    monkeypatch.setattr("omni.pipeline.stages.effort.find_needs", lambda *_: needs)
    run = track(tmp_path, frames, "descriptors.provider=none")
    assert measure_iou(run.store.objects == 1, labels == 2) > 0.7 and run.store.objects.max() == 1
    [span] = run.report["stages"]["quality"]["effort"]
    x, y, width, height = span["box"]
    assert span["frames"] == [0, 8] and x > 48 and y > 30 and width > 30 and height > 30
    queries = [[0, 26.5, 46.5], [0, 68.5, 106.5], [4, 30.5, 12.5]]
    before, keys = run.tracks(queries), run.store.keys

    (tmp_path / "clip.npy").rename(tmp_path / "away.npy")
    found = omni.load(tmp_path / "run").find_objects()
    (tmp_path / "away.npy").rename(tmp_path / "clip.npy")
    assert measure_iou(found == 1, labels == 2) > 0.7 and measure_iou(found == 2, labels == 1) > 0.7
    with caplog.at_level(logging.INFO, "omni"):
        run = omni.track(tmp_path / "run")
    assert "chains.npz is up to date" in caplog.text
    assert run.store.keys | {"labels": ""} == keys and np.array_equal(run.store.objects, found)
    after = run.tracks(queries)
    assert np.array_equal(after.tracks, before.tracks) and np.array_equal(
        after.visible, before.visible
    )

    assert not omni.track(tmp_path / "run", overrides=["objects.limit=1"]).store.has("labels")


def test_naming_the_segmenter_stores_the_objects_that_tracking_does_without(tmp_path, small_sam2):
    frames, labels = render(6)
    store = preprocess(tmp_path, frames, "objects.provider=sam2", "descriptors.provider=none")
    assert store.tracked_objects is None and measure_iou(store.objects == 1, labels == 1) > 0.7


def test_a_label_selects_an_object_that_tracking_did_without(tmp_path, small_sam2):
    frames, labels = render(6)
    run = track(tmp_path, frames, "descriptors.provider=none")
    assert run.store.tracked_objects is None
    _, y, x = run.dense(stride=4, label=1).query_points.astype(int).T
    assert len(x) > 30 and (labels[0, y, x] == 1).mean() > 0.9


def test_a_run_in_use_does_without_objects_unless_they_are_required(tmp_path, sam2, caplog):
    run = track(tmp_path, render(4)[0], "descriptors.provider=none")
    with lock_in_other_process(run.folder):
        assert not run.find_objects().any() and "continuing without" in caplog.text
        with pytest.raises(OmniError, match="in use"):
            run.find_objects(required=True)


def test_renumbering_keeps_matches_and_reuses_no_number():
    tracked = np.array([[[2, 2, 1, 1, 0, 0, 3]]], np.uint8)
    labels = np.array([[[1, 1, 2, 2, 3, 4, 0]]], np.uint8)
    assert match_numbers(labels, tracked)[labels].tolist() == [[[2, 2, 1, 1, 4, 5, 0]]]


@pytest.mark.parametrize("previews", [False, True])
def test_tensorboard_gets_images_of_the_fit_only_with_previews(tmp_path, previews):
    steps = "optim.steps=2", "optim.warm_start_steps=2", "output.render_frames=2"
    overrides = [*SETTINGS, *NO_NETWORKS, *steps, "data.resolution=32"]
    run = omni.optimize(
        render(3)[0], tmp_path, config="cpu", overrides=overrides, previews=previews
    )
    events = b"".join(path.read_bytes() for path in run.paths.tensorboard.glob("events.*"))
    assert b"validation/" in events and (b"field/depth" in events) == previews
