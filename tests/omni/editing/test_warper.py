"""Warping, painting and inpainting. In `plate_run`, a 30 px square moves by (3, 1) per frame."""

import cv2
import numpy as np
import pytest
from PIL import Image

from omni.errors import OmniError
from omni.geometry.coords import pixel_centers
from omni.io.video.source import open_video
from omni.tasks.inpaint import inpaint_video
from omni.tasks.paint import paint_video
from tests.footage import pan

HEIGHT = 96
WIDTH = 128


@pytest.fixture(scope="module")
def source_frames(plate_run):
    return list(open_video(plate_run.folder.parent / "plate").native_frames())


@pytest.mark.parametrize(
    "anchored",
    [[], [0], pytest.param([7], marks=pytest.mark.slow), pytest.param([4], marks=pytest.mark.slow)],
)
def test_warp_recovers_motion_and_occlusion(plate_run, anchored):
    warper = plate_run.warper(anchored)
    warp = warper.warp(7, 0)
    motion = (warp.xy - pixel_centers((HEIGHT, WIDTH)))[37:47, 71:81]
    assert np.abs(np.median(motion, (0, 1)) - [-21, -7]).max() < 0.3
    assert warp.coverage[37:47, 71:81].mean() > 0.9
    assert warp.coverage[30:46, 48:58].mean() < 0.5  # occluded by the square in frame 0


@pytest.mark.slow
def test_restricted_warp_matches_the_full_warp(plate_run):
    warper, where = plate_run.warper([0]), np.zeros((HEIGHT, WIDTH), bool)
    where[20:64, 54:98] = True
    full, partial = warper.warp(7, 0), warper.warp(7, 0, where)
    inner = np.s_[32:52, 66:86]
    np.testing.assert_allclose(partial.xy[inner], full.xy[inner], atol=0.05)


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
        paint_video(
            plate_run.folder, tmp_path / "o.####.png", tmp_path / "shot.1001.png", rigid=True
        )
        frames = [np.array(Image.open(tmp_path / f"o.{1001 + t}.png")) for t in range(8)]
    else:
        frames = list(plate_run.paint({0: color}))
    for t in (0, 7):
        painted = frames[t]
        moved_patch = np.s_[32 + t : 38 + t, 52 + 3 * t : 58 + 3 * t]
        assert np.abs(painted[moved_patch].astype(int) - (255, 0, 255)).mean() < 12
        outside = np.ones((HEIGHT, WIDTH), bool)
        outside[26 + t : 44 + t, 46 + 3 * t : 64 + 3 * t] = False
        assert (painted == source_frames[t])[outside].all()


def test_paint_reports_the_frames_that_fall_back_to_flow(plate_run, monkeypatch, caplog):
    monkeypatch.setattr("omni.tracking.predictor.combine_with_field", lambda *_: None)
    image = np.zeros((HEIGHT, WIDTH, 4), np.uint8)
    image[30:40, 50:60] = 255
    plate_run.paint({0: image})
    assert "check these frames: 1002-1008" in caplog.text


def test_layer_output_is_transparent_outside_the_paint(plate_run, source_frames, tmp_path):
    alpha = np.zeros((HEIGHT, WIDTH), np.uint8)
    alpha[30:40, 50:60] = 128
    write_png(tmp_path / "edit.png", np.full((HEIGHT, WIDTH, 3), 200, np.uint8), alpha)
    out = tmp_path / "layer.####.png"
    paint_video(plate_run.folder, out, tmp_path / "edit.png", frame=1003, layer=True)
    layer = np.array(Image.open(tmp_path / "layer.1003.png"))
    assert (layer[..., 3] == alpha).all() and (layer[35, 55, :3] == 200).all()


@pytest.mark.parametrize(
    "size, frame, message",
    [
        ((HEIGHT, WIDTH), 1001, "nothing is painted on frame 1001"),
        ((HEIGHT, WIDTH), 3, "no frame 3: the video has frames 1001 to 1008"),
        ((50, 40), 1001, "is 40x50 pixels, but the video is 128x96"),
    ],
)
def test_invalid_paint_image_is_rejected(plate_run, source_frames, tmp_path, size, frame, message):
    write_png(tmp_path / "edit.png", source_frames[0][: size[0], : size[1]])
    with pytest.raises(OmniError, match=message):
        paint_video(plate_run.folder, tmp_path / "o.mp4", tmp_path / "edit.png", frame)


def test_unpainted_shot_is_rejected_before_tracking(tmp_path):
    first, second = pan(8)[..., :96], 255 - pan(8)[:, ::-1, 32:]
    np.save(tmp_path / "two.npy", np.concatenate([first, second]).astype(np.uint8))
    write_png(tmp_path / "edit.png", np.zeros((96, 96, 3), np.uint8))
    with pytest.raises(OmniError, match="shot starting at frame 8 has no painted image"):
        paint_video(tmp_path / "two.npy", tmp_path / "o.mp4", tmp_path / "edit.png", 0)


@pytest.mark.slow
def test_inpainting_recovers_the_background(plate_run, source_frames, tmp_path):
    """The square is removed; the ground truth is the panning background."""
    inpaint_video(plate_run.folder, tmp_path / "o.####.png", plate_run.folder.parent / "masks")
    background = [np.dstack([frame, frame, 255 - frame]) for frame in pan(8).astype(np.uint8)]
    before, after = [], []
    for t in (0, 7):
        inpainted = np.array(Image.open(tmp_path / f"o.{1001 + t}.png"))
        mask = np.zeros(source_frames[t].shape[:2])
        mask[20 + t : 50 + t, 40 + 3 * t : 70 + 3 * t] = 1
        # A strip of background that other frames reveal.
        edge = np.s_[20 + t : 50 + t, (40 if t == 0 else 88) : (44 if t == 0 else 91)]
        before.append(np.abs(source_frames[t][edge].astype(float) - background[t][edge]).mean())
        after.append(np.abs(inpainted[edge].astype(float) - background[t][edge]).mean())
        outside = cv2.dilate(mask, np.ones((9, 9))) == 0
        assert (inpainted[outside] == source_frames[t][outside]).all()
    assert np.mean(after) < np.mean(before) / 2

    # A single clean plate, with all masks in one file.
    masks = [
        np.array(Image.open(plate_run.folder.parent / "masks" / f"shot.{1001 + t}.png"))
        for t in range(8)
    ]
    np.save(tmp_path / "masks.npy", np.stack(masks) > 0)
    inpaint_video(plate_run.folder, tmp_path / "still.png", tmp_path / "masks.npy", plate=1008)
    assert (np.array(Image.open(tmp_path / "still.png")) == inpainted).all()

    # A mask of the first frame only is propagated to the requested frame.
    first = plate_run.folder.parent / "masks" / "shot.1001.png"
    inpaint_video(plate_run.folder, tmp_path / "propagated.png", first, plate=1008)
    inside = cv2.erode(mask, np.ones((9, 9))) > 0
    error, original_error = (
        np.abs(image[inside].astype(float) - inpainted[inside]).mean()
        for image in (np.array(Image.open(tmp_path / "propagated.png")), source_frames[7])
    )
    assert error < original_error / 3


@pytest.mark.parametrize("value, message", [(0, "are empty"), (1, "cover nearly everything")])
def test_empty_or_full_masks_are_rejected(plate_run, tmp_path, value, message):
    Image.fromarray(np.full((HEIGHT, WIDTH), value, np.uint8)).save(tmp_path / "shot.1001.png")
    with pytest.raises(OmniError, match=message):
        inpaint_video(plate_run.folder, tmp_path / "o.mp4", tmp_path / "shot.1001.png")


def test_a_static_mask_stays_in_place(plate_run, source_frames, tmp_path):
    mask, out = plate_run.folder.parent / "masks" / "shot.1001.png", tmp_path / "still.png"
    inpaint_video(plate_run.folder, out, mask, plate=1008, static_mask=True)
    changed = np.argwhere((np.array(Image.open(out)) != source_frames[7]).any(-1))
    np.testing.assert_allclose([changed.min(0), changed.max(0)], [[20, 40], [49, 69]], atol=2)
