"""Select objects by clicking, and find them automatically, from the command line and the viewer."""

import shutil
from pathlib import Path

import cv2
import numpy as np
import pytest
from commands import run_cli
from fits import start_run
from PIL import Image

import omni
from omni.apps.masks import propagate_masks
from omni.apps.shared.masks.video import make_flow_propagator
from omni.batch.planning import read_task_list
from omni.io.masks import load_masks
from omni.io.video.source import open_video
from omni.pipeline.optimize import preprocess_video
from omni.storage.store import Store
from omni.tracking.edits.log import EditLog
from omni.viewer.api import RunApi

SIZE, NUM_FRAMES = (96, 128), 3
SETTINGS = ["data.resolution=64", "flow.max_gap=2", "descriptors.provider=none"]


def true_labels(t):
    """Return the labels of two balls that move in opposite directions."""
    labels = cv2.circle(np.zeros(SIZE, np.uint8), (30 + 5 * t, 28), 17, 1, -1)
    return cv2.circle(labels, (100 - 5 * t, 68), 17, 2, -1)


def write_frames(times):
    noise = cv2.GaussianBlur(np.random.default_rng(0).normal(0, 50, SIZE), None, 1.2)
    colors = np.array([(110, 120, 110), (210, 50, 40), (40, 60, 210)])
    Path("clip").mkdir(exist_ok=True)
    for index, t in enumerate(times):
        texture = np.choose(true_labels(t), [np.roll(noise, v * t, 1) for v in (0, 5, -5)])
        frame = (colors[true_labels(t)] + texture[..., None]).clip(0, 255).astype(np.uint8)
        Image.fromarray(frame).save(f"clip/{index}.png")


def iou(first, second):
    return (first & second).sum() / (first | second).sum()


def assert_both_balls(masks):
    for t in range(NUM_FRAMES):
        assert np.unique(masks[t]).tolist() == [0, 1, 2]
        for label in (1, 2):
            assert iou(masks[t] == label, true_labels(t) == label) > 0.8, (t, label)


@pytest.fixture(autouse=True)
def workspace(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr("omni.preprocess.pretrained.sam2.CPU_INPUT_SIDE_PX", 256)
    write_frames(range(NUM_FRAMES))
    Image.fromarray(true_labels(0)).save("balls.png")
    Image.fromarray(np.zeros(SIZE, np.uint8)).save("empty.png")


@pytest.mark.parametrize(
    ("line", "message"),
    [
        ("optimize --object 0,100,30", "outside the frame: give Y from 0 to 96"),
        ("track --object 3,28,30", "frame index T from 0 to 2"),
        ("track --object 0,28,30 --region 64,0,64,64", "outside the processed region"),
        ("preprocess -o run --object 28,30", "invalid object"),
        ("propagate -o out --object 0.5,28,30", "invalid object"),
        ("propagate -o out --object 0,nan,30", "invalid object"),
        ("layers -o out --object 0,40,10,20,50", "is empty"),
        ("inpaint -o out.mp4 --object 0,40,10,20,50", "is empty"),
        ("inpaint -o out.mp4 --object 0,28,30 --masks clip/0.png", "cannot be combined"),
        ("stabilize -o out.mp4 --object 0,28,30 --points 0,1,1", "leave out --object"),
        ("stabilize -o out.mp4 --object 0,28,30", "omni weights get sam2"),
        ("optimize --object 0,28,30", "omni weights get sam2"),
        ("measure -o out.csv --points 0,1,1 --still 0,28,300", "outside the frame"),
        ("track --masks empty.png", "empty.png are empty"),
        ("stabilize -o out.mp4 --masks empty.png", "empty.png are empty"),
        ("measure -o out.csv --points 0,1,1 --still empty.png", "empty.png are empty"),
        ("track --masks balls.png --region 64,0,64,40", "inside the processed region"),
        ("track --masks balls.png --object 0,28,30", "cannot be combined"),
        ("segment -o out", "omni weights get sam2"),
        ("segment -o clip", "would overwrite the input"),
    ],
)
def test_errors_come_before_any_work(capsys, line, message):
    command, *options = line.split()
    assert run_cli(command, "clip", *options) == 2
    assert message in capsys.readouterr().err
    assert not [*Path().rglob("*.npy"), *Path().rglob("config.yaml"), *Path().glob("out*")]


def test_log_reports_each_stage_once_and_the_number_of_objects(caplog):
    caplog.set_level("INFO", "omni")
    np.save("masks.npy", [true_labels(t) for t in range(NUM_FRAMES)])
    preprocess_video("clip", "run", config="cpu", overrides=SETTINGS, masks="masks.npy")
    assert caplog.messages.count("1/2 flow") == caplog.messages.count("2/2 objects") == 1
    assert "selected objects found: 2" in caplog.text
    assert "cutout 1 of" in caplog.text and caplog.text.count("flow: DIS") == 1


def test_batch_lists_take_quoted_objects():
    path = Path("list.csv")
    path.write_text('video,objects\nclip,"0,28,30 2,68,90"\n')
    assert read_task_list(path, Path("runs"))[0].objects == "0,28,30 2,68,90"
    path.write_text("video,objects\nclip,0,28,30\n")
    with pytest.raises(omni.OmniError, match="row 2.*quote"):
        read_task_list(path, Path("runs"))


def test_drawn_mask_says_nothing_about_later_objects(small_store):
    edits = EditLog(shutil.copytree(small_store.run, Path("run")))
    mask = np.eye(*small_store.video_size, dtype=np.uint8)
    edits.add_image("mask", 3, mask)
    edits.add_image("mask", 1, 2 * mask)
    assert {t: mask[0, 1] for t, mask in edits.read_masks().items()} == {1: 0, 3: 255}
    edits.undo()
    np.testing.assert_array_equal(edits.read_masks()[3], mask)


@pytest.mark.slow
def test_empty_mask_is_an_error(sam2, monkeypatch):
    proposals = np.full((3, 64, 64), -5, np.float32), np.zeros(3)
    monkeypatch.setattr("omni.preprocess.pretrained.sam2.Sam2.propose", lambda *_: proposals)
    with pytest.raises(omni.OmniError, match="no object was found at 0,5,5"):
        omni.track("clip", objects=[(0, 5, 5)])
    assert not Path("runs").exists()


@pytest.mark.slow
def test_objects_clicked_in_different_frames_are_propagated_to_all(sam2):
    objects = "--object", "0,28,30", "--object", "2,49,71,87,109"
    assert run_cli("propagate", "clip", *objects, "-o", "out") == 0
    assert_both_balls(load_masks("out", open_video("clip")))


@pytest.mark.slow
def test_run_with_clicks_labels_all_frames_and_resumes_without_the_network(sam2, monkeypatch):
    settings, objects = [*SETTINGS, "objects.cutouts=0"], np.array([(0, 28, 30), (2, 68, 90)])
    store = preprocess_video("clip", "run", config="cpu", overrides=settings, objects=objects).store
    assert_both_balls(list(map(store.labels_to_video_size, store.objects)))
    monkeypatch.delattr("omni.preprocess.pretrained.sam2._load_network")
    for again in (objects, ()):
        assert preprocess_video("run", objects=again).store.manifest == store.manifest


@pytest.mark.slow
def test_later_selections_reuse_the_encoded_frames_and_the_masks(sam2, monkeypatch):
    def select(click, out):
        assert run_cli("propagate", "run", "--object", click, "-o", out) == 0
        return np.stack(list(load_masks(out, open_video("clip")).values()))

    preprocess_video("clip", "run", config="draft", overrides=SETTINGS)
    first = select("0,28,30", "first")
    RunApi(Path("run")).select_object("1,28,35", 1, remove=False)  # the viewer has its own frames
    with monkeypatch.context() as patch:
        patch.delattr("omni.preprocess.pretrained.sam2.Sam2.embed")
        second = select("2,68,90", "second")
        RunApi(Path("run")).select_object("1,68,95", 2, remove=False)
        patch.delattr("omni.preprocess.pretrained.sam2._load_network")
        np.testing.assert_array_equal(select("0,28,30", "again"), first)
    assert_both_balls(np.maximum(first, 2 * second))
    shutil.rmtree("run/sam2_cache")
    np.testing.assert_array_equal(select("2,68,90", "uncached"), second)


@pytest.mark.slow
def test_viewer_clicks_in_different_frames_are_propagated_to_all(sam2):
    api = RunApi(preprocess_video("clip", "run", config="draft", overrides=SETTINGS).folder)
    api.select_object("0,28,30", 1, remove=False)
    api.select_object("2,68,90", 2, remove=False)
    assert_both_balls(list(propagate_masks(api.run, api.run.edits.read_masks())))
    preview = make_flow_propagator(api.run, api.run.edits.read_masks()).preview(
        2
    )  # from flow alone
    assert preview[[28, 68, 5], [40, 90, 120]].tolist() == [1, 2, 0]


@pytest.mark.slow
def test_segment_labels_a_draft_run_and_keeps_its_tracks(sam2, capsys):
    write_frames(range(6))
    before = preprocess_video("clip", "run", config="draft").tracks([[0, 28, 30]])
    assert run_cli("segment", "run", "-o", "out") == 0
    assert "labels   1, 2" in capsys.readouterr().out
    masks = load_masks("out", open_video("clip"))
    assert all(iou(masks[t] > 0, true_labels(t) > 0) > 0.8 for t in range(6))
    assert len(open_video("out/preview.mp4")) == 6
    run, label = omni.load("run"), masks[0][28, 30]
    assert run.store.has("labels") and not run.store.pending
    np.testing.assert_array_equal(run.tracks([[0, 28, 30]]).tracks, before.tracks)

    assert RunApi(run.folder).info()["labels"] == [0, 1, 2]
    assert run_cli("export", "run", "--label", label, "--grid", 12, "-o", "ball.npz") == 0
    assert np.abs(omni.Tracks.load("ball.npz").query_points - (0, 28, 30)).max() < 19
    assert run_cli("stabilize", "run", "--label", 7, "-o", "ball.csv") == 2
    assert "(objects: 1, 2)" in capsys.readouterr().err
    assert run_cli("inpaint", "run", "--label", label, "--plate", 0, "-o", "plate.png") == 0
    plate = np.array(Image.open("plate.png"))
    assert plate[28, 30, 0] < 160 < plate[68, 100, 2]


@pytest.mark.slow
def test_segment_reports_a_static_scene_and_defers_the_cutouts(sam2, capsys):
    write_frames([0] * NUM_FRAMES)
    start_run(Path("clip"), Path("runs/clip"), "cpu", SETTINGS)
    assert run_cli("segment", "clip", "-o", "out") == 0
    assert "no moving objects" in capsys.readouterr().out
    assert run_cli("layers", "clip", "-o", "layers") == 2
    assert "no moving objects" in capsys.readouterr().err
    assert Store.open("runs/clip").pending == {"cutouts"}
    assert run_cli("measure", "runs/clip", "--points", "0,28,30", "-o", "out.csv") == 0
    assert not Store.open("runs/clip").pending
