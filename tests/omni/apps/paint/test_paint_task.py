"""Painting a run. In `plate_run`, a 30 px square moves by (3, 1) per frame."""

import re
from dataclasses import replace

import numpy as np
import pytest
from fits import get_tracker
from PIL import Image

from omni.apps.paint import paint, paint_frames
from omni.errors import OmniError
from omni.io.video.source import open_video
from tests.footage import pan

HEIGHT = 96
WIDTH = 128
LAYER = np.ones((HEIGHT, WIDTH, 4), np.float32)


@pytest.fixture(scope="module")
def source_frames(plate_run):
    return list(open_video(plate_run.folder.parent / "plate").native_frames())


def write_png(path, color, alpha=None):
    Image.fromarray(color if alpha is None else np.dstack([color, alpha])).save(path)


@pytest.mark.parametrize("transparent", [True, False])
def test_paint_moves_with_its_surface_and_preserves_other_pixels(
    plate_run, source_frames, tmp_path, transparent
):
    color, alpha = source_frames[0].copy(), np.zeros((HEIGHT, WIDTH), np.uint8)
    patch = np.s_[30:40, 50:60]
    color[patch], alpha[patch] = (255, 0, 255), 255
    if transparent:
        write_png(tmp_path / "shot.1001.png", color, alpha)
        paint(
            plate_run.folder, tmp_path / "o.####.png", image=tmp_path / "shot.1001.png", rigid=True
        )
        frames = [np.array(Image.open(tmp_path / f"o.{1001 + t}.png")) for t in range(8)]
    else:
        frames = list(paint_frames(plate_run, {0: color}))
    for t in (0, 7):
        painted = frames[t]
        moved_patch = np.s_[32 + t : 38 + t, 52 + 3 * t : 58 + 3 * t]
        assert np.abs(painted[moved_patch].astype(int) - (255, 0, 255)).mean() < 12
        outside = np.ones((HEIGHT, WIDTH), bool)
        outside[26 + t : 44 + t, 46 + 3 * t : 64 + 3 * t] = False
        assert (painted == source_frames[t])[outside].all()


def test_paint_reports_the_frames_that_fall_back_to_flow(plate_run, monkeypatch, caplog):
    tracker = get_tracker(plate_run)
    monkeypatch.setattr(tracker, "fusion", replace(tracker.fusion, agreement_px=0, max_error=0))
    image = np.zeros((HEIGHT, WIDTH, 4), np.uint8)
    image[30:40, 50:60] = 255
    paint_frames(plate_run, {0: image})
    assert "the worst of 7 frames" in caplog.text


def test_layer_output_is_transparent_outside_the_paint(plate_run, source_frames, tmp_path):
    alpha = np.zeros((HEIGHT, WIDTH), np.uint8)
    alpha[30:40, 50:60] = 128
    write_png(tmp_path / "edit.png", np.full((HEIGHT, WIDTH, 3), 200, np.uint8), alpha)
    out = tmp_path / "layer.####.png"
    paint(plate_run.folder, out, image=tmp_path / "edit.png", frame=1003, layer=True)
    layer = np.array(Image.open(tmp_path / "layer.1003.png"))
    assert (layer[..., 3] == alpha).all() and (layer[35, 55, :3] == 200).all()


@pytest.mark.parametrize(
    "size, frame, message",
    [
        ((HEIGHT, WIDTH), 1001, "nothing is painted"),
        ((HEIGHT, WIDTH), 3, "no frame 3"),
        ((50, 40), 1001, "40x50"),
    ],
)
def test_invalid_paint_image_is_rejected(plate_run, source_frames, tmp_path, size, frame, message):
    write_png(tmp_path / "edit.png", source_frames[0][: size[0], : size[1]])
    with pytest.raises(OmniError, match=message):
        paint(plate_run.folder, tmp_path / "o.mp4", image=tmp_path / "edit.png", frame=frame)


def test_unpainted_shot_is_rejected_before_tracking(tmp_path):
    first, second = pan(8)[..., :96], 255 - pan(8)[:, ::-1, 32:]
    np.save(tmp_path / "two.npy", np.concatenate([first, second]).astype(np.uint8))
    write_png(tmp_path / "edit.png", np.zeros((96, 96, 3), np.uint8))
    with pytest.raises(OmniError, match="shot .* frame 8"):
        paint(tmp_path / "two.npy", tmp_path / "o.mp4", image=tmp_path / "edit.png", frame=0)


@pytest.mark.parametrize(
    "images, fact",
    [
        ({}, "no paint image"),
        (LAYER, "images"),
        ({8: LAYER}, "frame 8"),
        ({0: LAYER[..., 0]}, "shape"),
        ({0: LAYER.astype(np.int64)}, "int64"),
        ({0: LAYER * np.nan}, "NaN"),
    ],
)
def test_invalid_paint_array_is_rejected(plate_run, images, fact):
    with pytest.raises(OmniError, match=fact):
        paint_frames(plate_run, images)


def test_each_rigid_patch_is_exported_as_a_corner_pin(plate_run, tmp_path):
    layer = np.zeros((HEIGHT, WIDTH, 4), np.uint8)
    layer[26:44, 46:64] = layer[66:86, 24:48] = 255
    Image.fromarray(layer).save(image := tmp_path / "shot.1001.png")
    paint(plate_run.folder, tmp_path / "pin.nk", image=image, rigid=True)
    found = {}
    for node in (tmp_path / "pin.nk").read_text().split("push 0"):
        start = tuple(map(float, re.search(r"from1 {(\S+) (\S+)}", node).groups()))
        curves = re.search(r"to1 {{curve x1001 (.*)} {curve x1001 (.*)}}", node).groups()
        found[start] = np.array([curve.split() for curve in curves], float).T - start
    for start, velocity in ((46, HEIGHT - 44), (3, -1)), ((24, HEIGHT - 86), (-2, 1)):
        np.testing.assert_allclose(found[start], np.outer(range(8), velocity), atol=0.7)
    with pytest.raises(OmniError, match="--rigid"):
        paint(plate_run.folder, tmp_path / "pin.nk", image=image)
    with pytest.raises(OmniError, match="--layer"):
        paint(plate_run.folder, tmp_path / "pin.nk", image=image, rigid=True, layer=True)
