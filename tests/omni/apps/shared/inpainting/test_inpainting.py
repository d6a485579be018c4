"""Object removal. In `plate_run`, a 30 px square moves by (3, 1) per frame over a pan."""

import re
import shutil
from dataclasses import replace
from types import SimpleNamespace

import cv2
import numpy as np
import pytest
from riders import make_flow

import omni
from omni.apps.remove import inpaint_frames
from omni.apps.shared.inpainting.blur import match_blur
from omni.apps.shared.inpainting.inpainter import Inpainter, find_extra_sources
from omni.apps.shared.inpainting.seam import blend_seam
from omni.apps.shared.inpainting.spatial import inpaint_spatial, synthesize_texture
from omni.geometry.labels import dilate
from tests.footage import pan


@pytest.fixture(scope="module")
def truth(plate_run):
    return np.stack(list(plate_run.video))


def make_masks(frames, box, shape=(8, 96, 128)):
    masks = np.zeros(shape, bool)
    masks[frames, *box] = True
    return masks


def make_inpainter(run, truth, masks, shots=None, region=None):
    """Black out the masks, which the run knows nothing about."""
    frames = truth * ~masks[..., None]
    return Inpainter(make_flow(frames, masks, run.scene.flow_graph, region, shots))


def measure_error(image, truth, mask):
    return np.abs(image.astype(float) - truth)[mask].mean()


@pytest.mark.parametrize(
    "dtype, scale", [(np.uint8, 1), (np.uint16, 257), (np.float16, 0.02), (np.float32, 1e-4)]
)
def test_a_moving_object_behind_the_mask_is_completed(plate_run, truth, dtype, scale):
    masks, frames = make_masks([3, 4], np.s_[40:64, 66:92]), truth.astype(dtype) * scale
    result = make_inpainter(plate_run, frames, masks).inpaint(3)
    assert result.image.dtype == dtype
    assert measure_error(result.image, frames[3], masks[3]) < 4 * scale
    outside = ~dilate(masks[3], 1)
    np.testing.assert_array_equal(result.image[outside], frames[3][outside])


@pytest.mark.parametrize("box", [np.s_[40:64, 66:92], np.s_[20:57, 46:86]], ids=["part", "whole"])
def test_a_known_object_behind_the_mask_is_completed(plate_run, truth, box):
    mask = make_masks([3], box)[3]
    (result,) = inpaint_frames(plate_run, {3: mask}, frames=[3])
    square = plate_run.store.labels[3] > 0
    assert measure_error(result.image, truth[3], mask & ~dilate(~square, 3)) < 2.5
    # The outline fades into the background, which itself differs from the square by 28 levels.
    assert measure_error(result.image, truth[3], mask & square) < 7


@pytest.mark.parametrize("fill", [inpaint_spatial, synthesize_texture])
@pytest.mark.parametrize("side", [2, 12])
def test_a_highlight_does_not_flatten_the_fill_of_linear_footage(fill, side):
    image = np.random.default_rng(0).uniform(0.088, 0.148, (64, 64, 3)).astype(np.float32)
    image[8 : 8 + side, 8 : 8 + side] = 60
    missing = np.zeros((64, 64), bool)
    missing[30:46, 30:46] = True
    filled = fill(image, missing, np.zeros_like(missing))[missing]
    assert np.median(filled) == pytest.approx(0.118, abs=0.006) and len(np.unique(filled)) > 4


def test_a_full_temporary_folder_is_reported(plate_run, monkeypatch):
    monkeypatch.setattr(shutil, "disk_usage", lambda path: SimpleNamespace(free=1000))
    with pytest.raises(omni.OmniError, match="TMPDIR"):
        next(inpaint_frames(plate_run, {0: np.eye(96, 128)}))


def test_a_static_background_needs_neither_a_fit_nor_flow(plate_run, truth):
    mask = make_masks([3], np.s_[68:84, 20:40])[3]
    (result,) = inpaint_frames(plate_run.without_fit(), {3: mask}, frames=[3])
    assert measure_error(result.image, truth[3], mask) < 1 and not result.by_flow.any()


def test_frames_that_are_mostly_synthesized_are_reported(plate_run, caplog):
    masks = make_masks(range(8), np.s_[66:, :70])
    masks[0, :20, 40:70] = True  # other frames reveal this part
    list(inpaint_frames(plate_run, dict(enumerate(masks)), frames=[0, 3]))
    assert re.search(r"synthesized.*worst of 2 frames: 1004 \(\d+%\), 1001", caplog.text)


def test_a_region_of_a_larger_video_is_filled_at_full_resolution(plate_run, truth):
    large = np.stack([cv2.resize(frame, None, fx=4, fy=4) for frame in truth])
    large = np.pad(large, [(0, 0), (31, 0), (51, 0), (0, 0)])
    region = replace(plate_run.store.region, video=(415, 563), corner=(51, 31), extent=(384, 512))
    masks = make_masks([3], np.s_[160:210, 280:330], large.shape[:3])
    masks[3, -20:, -20:] = masks[3, :9, :9] = True
    inpainter = make_inpainter(plate_run, large, masks, region=region)
    result = inpainter.inpaint(3)
    assert measure_error(result.image, large[3], masks[3]) < 4


def test_other_shots_are_not_copied(plate_run, truth):
    masks = make_masks([0], np.s_[66:86, 20:40])
    result = make_inpainter(plate_run, truth, masks, np.arange(8) > 0).inpaint(0)
    assert result.unseen[masks[0]].all() and result.image[masks[0]].any(-1).all()


@pytest.mark.slow
def test_unseen_regions_get_a_steady_texture_in_any_order(plate_run, truth):
    masks = make_masks(slice(None), np.s_[12:64, 32:98])
    inpainter = make_inpainter(plate_run, truth, masks)
    results = [inpainter.inpaint(t) for t in range(8)]
    alone = make_inpainter(plate_run, truth, masks).inpaint(5)
    np.testing.assert_array_equal(alone.image, results[5].image)
    center = np.s_[28:48, 54:76]
    assert alone.unseen[center].all()
    detail, true_detail = (
        np.diff(x[..., 0].astype(float)).std() for x in (alone.image[center], truth[5])
    )
    assert detail > 0.4 * true_detail
    for result in results:
        assert (
            cv2.matchTemplate(result.image, alone.image[center], cv2.TM_CCOEFF_NORMED).max() > 0.95
        )


def test_the_motion_of_a_distant_object_does_not_reveal_the_background(plate_run, truth):
    masks = make_masks(slice(None), np.s_[66:90, 12:42])
    assert make_inpainter(plate_run, truth, masks).inpaint(0).unseen[76:80, 25:29].all()


def test_a_fully_masked_frame_is_filled(plate_run, truth):
    masks = make_masks([3], np.s_[:, :])
    result = make_inpainter(plate_run, truth, masks).inpaint(3)
    # Nothing aligns the neighbors, so one is taken whole: their mean would show everything twice.
    assert min(measure_error(result.image, truth[s], masks[3]) for s in (2, 4)) < 1


def test_a_distant_frame_reveals_the_background(plate_run, truth):
    masks = make_masks(slice(1, None), np.s_[66:84, 20:50])
    result = make_inpainter(plate_run, truth, masks).inpaint(7)
    assert measure_error(result.image, truth[7], masks[7]) < 4


def test_the_margin_removes_a_soft_edge_but_spares_a_post():
    fill = np.full((60, 80, 3), 100, np.float32)
    frame, mask = fill.copy(), np.zeros((60, 80), bool)
    frame[18:42, 10:70], frame[20:40, 10:70], mask[20:40, 10:70] = 50, 0, True
    frame[:, 34:46], mask[:, 34:46] = (0, 200, 200), False
    result = blend_seam(fill, frame, mask, ~dilate(mask, 4), 4)
    np.testing.assert_allclose(result[22:38, 35:45], frame[22:38, 35:45], atol=10)
    np.testing.assert_allclose(result[18:42, 10:22], 100, atol=10)


def test_match_blur_reproduces_motion_blur():
    sharp = np.repeat(pan(1)[0][..., None], 3, -1).astype(np.float32)
    diagonal_kernel = np.eye(7, dtype=np.float32) / 7
    blurred = cv2.filter2D(sharp, -1, diagonal_kernel)
    context = np.ones(sharp.shape[:2], bool)
    context[30:60, 40:80] = False
    matched = match_blur(sharp, blurred, context)
    inner = np.s_[30:60, 40:80]
    assert np.abs(matched - blurred)[inner].mean() < 0.25 * np.abs(sharp - blurred)[inner].mean()
    assert match_blur(sharp, sharp, context) is sharp
    assert match_blur(sharp, blurred, np.eye(*context.shape, dtype=bool)) is sharp  # too few pixels
    assert match_blur(blurred, sharp, context) is blurred  # never sharpens


@pytest.mark.parametrize("count, revealing", [(16, 15), (16, 11), (300, 203)])
def test_any_frame_can_be_a_source(count, revealing):
    masks = np.zeros((count, 8, 8), bool)
    masks[:, 2:5, 2:5] = True
    masks[revealing] = False
    sources = find_extra_sources(masks, masks[0], {0, 1, 2, 4, 8})
    assert revealing in sources and len(sources) <= 12
