"""Warps and paint on the generated run of tests: a square of 30 pixels moves by (3, 1) a frame."""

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

HEIGHT, WIDTH = 96, 128


@pytest.fixture(scope="module")
def plates(plate_run):
    return list(open_video(plate_run.folder.parent / "plate").native_frames())


@pytest.mark.parametrize("anchored", [[], [0], [7], [4]])
def test_a_warp_follows_a_surface_and_knows_what_it_hid(plate_run, anchored):
    warper = plate_run.warper(anchored)
    warp = warper.warp(7, 0)
    motion = (warp.xy - pixel_centers((HEIGHT, WIDTH)))[37:47, 71:81]
    assert np.abs(np.median(motion, (0, 1)) - [-21, -7]).max() < 0.3
    assert warp.coverage[37:47, 71:81].mean() > 0.9
    assert warp.coverage[30:46, 48:58].mean() < 0.5  # the square was in front of this


def test_only_what_matters_is_followed_and_alike(plate_run):
    warper, part = plate_run.warper([0]), np.zeros((HEIGHT, WIDTH), bool)
    part[25:45, 45:65] = True
    where = warper.find_target_region(7, 0, part)
    assert where[37:47, 71:81].all() and where.mean() < 0.6
    whole, some = warper.warp(7, 0), warper.warp(7, 0, where)
    inner = np.s_[32:52, 66:86]
    np.testing.assert_allclose(some.xy[inner], whole.xy[inner], atol=0.05)


def write(path, color, alpha=None):
    Image.fromarray(color if alpha is None else np.dstack([color, alpha])).save(path)


@pytest.mark.parametrize("transparent", [True, False])
def test_paint_moves_with_its_surface_and_leaves_the_rest_as_it_is(
    plate_run, plates, tmp_path, transparent
):
    color, alpha = plates[0].copy(), np.zeros((HEIGHT, WIDTH), np.uint8)
    patch = np.s_[30:40, 50:60]
    color[patch], alpha[patch] = (255, 0, 255), 255
    if transparent:
        write(tmp_path / "shot.1001.png", color, alpha)
        paint_video(plate_run.folder, tmp_path / "o.####.png", tmp_path / "shot.1001.png")
        frames = [np.array(Image.open(tmp_path / f"o.{1001 + t}.png")) for t in range(8)]
    else:
        frames = list(plate_run.paint({0: color}))
    for t in (0, 7):
        painted = frames[t]
        there = np.s_[32 + t : 38 + t, 52 + 3 * t : 58 + 3 * t]
        assert np.abs(painted[there].astype(int) - (255, 0, 255)).mean() < 12
        beside = np.ones((HEIGHT, WIDTH), bool)
        beside[26 + t : 44 + t, 46 + 3 * t : 64 + 3 * t] = False
        assert (painted == plates[t])[beside].all()


def test_a_layer_alone_is_transparent_beside_the_paint(plate_run, plates, tmp_path):
    alpha = np.zeros((HEIGHT, WIDTH), np.uint8)
    alpha[30:40, 50:60] = 128
    write(tmp_path / "edit.png", np.full((HEIGHT, WIDTH, 3), 200, np.uint8), alpha)
    out = tmp_path / "layer.####.png"
    paint_video(plate_run.folder, out, tmp_path / "edit.png", frame=1003, layer=True)
    layer = np.array(Image.open(tmp_path / "layer.1003.png"))
    assert (layer[..., 3] == alpha).all() and (layer[35, 55, :3] == 200).all()


@pytest.mark.parametrize(
    "size, frame, told",
    [
        ((HEIGHT, WIDTH), 1001, "nothing is painted on frame 1001"),
        ((HEIGHT, WIDTH), 3, "no frame 3: the video has 1001 to 1008"),
        ((50, 40), 1001, "is 40x50 pixels, but the video is 128x96"),
    ],
)
def test_a_picture_that_cannot_be_meant_is_refused(plate_run, plates, tmp_path, size, frame, told):
    write(tmp_path / "edit.png", plates[0][: size[0], : size[1]])
    with pytest.raises(OmniError, match=told):
        paint_video(plate_run.folder, tmp_path / "o.mp4", tmp_path / "edit.png", frame)


def test_a_shot_that_nobody_painted_on_is_refused_before_the_work(tmp_path):
    first, second = pan(8)[..., :96], 255 - pan(8)[:, ::-1, 32:]
    np.save(tmp_path / "two.npy", np.concatenate([first, second]).astype(np.uint8))
    write(tmp_path / "edit.png", np.zeros((96, 96, 3), np.uint8))
    with pytest.raises(OmniError, match="frame 8 lies beyond a cut"):
        paint_video(tmp_path / "two.npy", tmp_path / "o.mp4", tmp_path / "edit.png", 0)


@pytest.mark.slow
def test_behind_a_removed_thing_is_what_other_frames_show(plate_run, plates, tmp_path):
    """The square is removed; the truth is the picture that pans behind it."""
    inpaint_video(plate_run.folder, tmp_path / "o.####.png", plate_run.folder.parent / "masks")
    behind = [np.dstack([frame, frame, 255 - frame]) for frame in pan(8).astype(np.uint8)]
    before, after = [], []
    for t in (0, 7):
        found, mask = (
            np.array(Image.open(tmp_path / f"o.{1001 + t}.png")),
            np.zeros(plates[t].shape[:2]),
        )
        mask[20 + t : 50 + t, 40 + 3 * t : 70 + 3 * t] = 1
        # What the square leaves free in some frame: it moves by 1 px a frame beside the picture.
        edge = np.s_[20 + t : 50 + t, (40 if t == 0 else 88) : (44 if t == 0 else 91)]
        before.append(np.abs(plates[t][edge].astype(float) - behind[t][edge]).mean())
        after.append(np.abs(found[edge].astype(float) - behind[t][edge]).mean())
        away = cv2.dilate(mask, np.ones((9, 9))) == 0
        assert (found[away] == plates[t][away]).all()
    assert np.mean(after) < np.mean(before) / 2

    # A still of one frame, by masks in one file.
    masks = [
        np.array(Image.open(plate_run.folder.parent / "masks" / f"shot.{1001 + t}.png"))
        for t in range(8)
    ]
    np.save(tmp_path / "masks.npy", np.stack(masks) > 0)
    inpaint_video(plate_run.folder, tmp_path / "still.png", tmp_path / "masks.npy", plate=1008)
    assert (np.array(Image.open(tmp_path / "still.png")) == found).all()

    # The mask of the first frame alone is carried to that frame.
    first = plate_run.folder.parent / "masks" / "shot.1001.png"
    inpaint_video(plate_run.folder, tmp_path / "carried.png", first, plate=1008)
    inside = cv2.erode(mask, np.ones((9, 9))) > 0
    away, shown = (
        np.abs(picture[inside].astype(float) - found[inside]).mean()
        for picture in (np.array(Image.open(tmp_path / "carried.png")), plates[7])
    )
    assert away < shown / 3


@pytest.mark.parametrize("value, told", [(0, "are empty"), (1, "cover nearly everything")])
def test_masks_that_mean_nothing_are_refused(plate_run, tmp_path, value, told):
    Image.fromarray(np.full((HEIGHT, WIDTH), value, np.uint8)).save(tmp_path / "shot.1001.png")
    with pytest.raises(OmniError, match=told):
        inpaint_video(plate_run.folder, tmp_path / "o.mp4", tmp_path / "shot.1001.png")


def test_a_static_mask_stays_in_place(plate_run, plates, tmp_path):
    mask, out = plate_run.folder.parent / "masks" / "shot.1001.png", tmp_path / "still.png"
    inpaint_video(plate_run.folder, out, mask, plate=1008, static_mask=True)
    changed = np.argwhere((np.array(Image.open(out)) != plates[7]).any(-1))
    np.testing.assert_allclose([changed.min(0), changed.max(0)], [[20, 40], [49, 69]], atol=2)
