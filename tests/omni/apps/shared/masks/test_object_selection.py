"""Clicks on the objects of a run. A red square has the label 5, and a blue one the label 2."""

import re
import shutil
from types import SimpleNamespace

import numpy as np
import pytest
from commands import run_cli
from footage import SIZE, pan
from PIL import Image

from omni.apps.shared.masks import detail
from omni.apps.shared.masks.annotations import select_objects, select_target
from omni.pipeline import locate_run
from omni.pipeline.optimize import preprocess_video
from omni.storage.store import Store
from omni.viewer.api import RunApi

LABELS = np.zeros((3, *SIZE), np.uint8)
FRAMES = np.repeat(pan(3)[..., None], 3, -1).astype(np.uint8)
for t in range(3):
    for label, y, x, color in (
        (5, 8, 8 + 5 * t, (220, 40, 40)),
        (2, 60, 90 - 7 * t, (30, 60, 220)),
    ):
        LABELS[t, y : y + 24, x : x + 24] = label
        FRAMES[t, y : y + 24, x : x + 24] = color
SEGMENTED = np.zeros(SIZE, np.uint8)
SEGMENTED[20:80, 10:50] = 1  # overlaps the red square


@pytest.fixture(scope="module")
def prepared(tmp_path_factory):
    folder = tmp_path_factory.mktemp("selection") / "run"
    settings = "data.resolution=0 flow.max_gap=1 descriptors.provider=none objects.cutouts=0"
    preprocess_video(FRAMES, folder, config="cpu", overrides=settings.split(), masks=LABELS)
    return folder


@pytest.fixture
def run(prepared, tmp_path):
    assert (prepared / "selection.jpg").is_file()
    return shutil.copytree(prepared, tmp_path / "run", ignore=shutil.ignore_patterns("*.jpg"))


@pytest.fixture
def segmented(monkeypatch):
    """Replace SAM 2, and list the prompts that it receives."""
    prompts = []

    class Network:
        def embed(self, image):
            return image

    def select_object(network, embedding, xy):
        prompts.append(xy)
        return np.roll(SEGMENTED, 45 * (len(prompts) - 1), 1) > 0

    monkeypatch.setattr("omni.preprocess.objects.clicks.load_segmenter", lambda *_: Network())
    monkeypatch.setattr("omni.preprocess.objects.clicks.select_object", select_object)
    return prompts


def select(run, *objects, static=None):
    return select_objects(run, *locate_run(run, None), None, objects, None, static, None)[1]


def test_clicks_reuse_the_masks_of_the_run_and_number_them_in_order(run):
    selected = select(run, "2,70,90", "0,20,20")
    for t in range(3):
        np.testing.assert_array_equal(selected[t], (LABELS[t] == 2) + 2 * (LABELS[t] == 5))


def test_a_click_removes_what_its_label_removes(run, tmp_path):
    for name, *options in (("click", "--object", "1,20,20"), ("label", "--label", 5)):
        assert run_cli("inpaint", run, *options, "--plate", 0, "-o", tmp_path / f"{name}.png") == 0
    assert (tmp_path / "click.png").read_bytes() == (tmp_path / "label.png").read_bytes()


@pytest.mark.parametrize(
    "objects",
    [["0,50,40"], ["0,8,8,20,32"], ["0,12,12", "0,28,28"]],
    ids=["beside", "box", "parts"],
)
def test_other_clicks_are_segmented(run, segmented, objects):
    selected = select_target(run, *locate_run(run, None), None, objects, None, None)
    assert len(segmented) == len(objects) and list(selected) == [0]


def test_a_static_mask_is_not_the_path_of_a_known_object(run, segmented):
    np.testing.assert_array_equal(select(run, "0,20,20", static=True)[2], SEGMENTED)


def test_known_and_new_objects_are_combined_with_the_smaller_on_top(run, segmented):
    selected = select(run, "0,20,20", "0,50,40")
    assert segmented == [[40, 50]]
    np.testing.assert_array_equal(selected[0], np.where(LABELS[0] == 5, 1, 2 * SEGMENTED))
    assert (selected[2][LABELS[2] == 5] == 1).all() and (selected[2] == 2).sum() > 1000


def test_the_clicked_frame_is_the_reference_of_a_target(run):
    assert (
        next(iter(select_target(run, *locate_run(run, None), None, ["2,70,90"], None, None))) == 2
    )


def test_a_click_in_the_viewer_selects_the_known_object(run):
    api = RunApi(run)
    api.select_object("1,20,20", 3, remove=False)
    np.testing.assert_array_equal(api.run.edits.read_masks()[1], 3 * (LABELS[1] == 5))


@pytest.mark.parametrize(
    "line",
    [
        "inpaint --label 2 --plate 0 -o out.png",
        "propagate --object 0,70,100 -o out",
        "stabilize --label 2 -o out.csv",
    ],
)
def test_commands_show_their_selection(run, line, monkeypatch, caplog):
    monkeypatch.chdir(run.parent)
    command, *options = line.split()
    assert run_cli(command, "run", *options) == 0
    assert "selection.jpg" in caplog.text
    image = np.array(Image.open(run / "selection.jpg"))
    assert image.shape == (720, 960, 3)
    red, _, blue = image[130, 200].astype(int)  # on the square in the first close-up
    assert blue > red + 50 and np.abs(image[130, 200] - (30, 60, 220)).max() > 40


def test_a_run_that_cannot_be_written_gets_its_image_elsewhere(run, monkeypatch, tmp_path, caplog):
    caplog.set_level("INFO", "omni")
    monkeypatch.setattr("tempfile.tempdir", str(tmp_path))
    (run / "selection.jpg").mkdir()
    select(run, "0,20,20")
    assert Image.open(re.search("check the selection in (.*)", caplog.text)[1]).format == "JPEG"


def test_a_removal_grows_and_fades_out(run, tmp_path):
    smaller = np.zeros_like(LABELS)
    for t in range(3):
        smaller[t, 17:23, 17 + 5 * t : 23 + 5 * t] = 1
    np.save(tmp_path / "masks.npy", smaller)

    def measure_red(*options):
        out = tmp_path / "plate.png"
        masks = "--masks", tmp_path / "masks.npy"
        assert run_cli("inpaint", run, *masks, *options, "--plate", 0, "-o", out) == 0
        image = np.array(Image.open(out)).astype(int)
        return image[20, 8:20, 0] - image[20, 8:20, 1]

    assert measure_red()[0] == 180 and measure_red("--grow", 13).max() < 20
    faded = measure_red("--feather", 14)
    assert 20 < faded[0] < 170 and faded[0] > faded[4] > faded[8]


def test_close_ups_complete_automatic_masks_once_and_leave_given_ones(run, monkeypatch):
    class Network:
        def __init__(self, *_):
            pass

        def embed(self, image):
            return image

        def propose(self, image, points, box):
            return np.where(image[None, ..., 2] > image[None, ..., 0] + 50.0, 5.0, -5.0), None

    monkeypatch.setattr(detail, "Sam2", Network)
    monkeypatch.setattr(detail, "optional_weights", lambda _: SimpleNamespace(path=None))
    cut = (LABELS == 2).astype(np.uint8)
    cut[:, 81:] = 0
    arguments = *locate_run(run, None), dict(enumerate(cut))
    np.testing.assert_array_equal(list(detail.add_detail(*arguments)), cut)
    monkeypatch.setattr(Store, "masks", None)
    monkeypatch.setattr(Store, "labels", cut)
    np.testing.assert_array_equal(list(detail.add_detail(*arguments)), LABELS == 2)
    monkeypatch.delattr(detail, "Sam2")
    np.testing.assert_array_equal(list(detail.add_detail(*arguments)), LABELS == 2)
