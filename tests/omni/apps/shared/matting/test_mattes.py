"""Mattes of a brown body with a thin leg, which moves over a textured background."""

from functools import cache

import cv2
import numpy as np
import pytest

from omni.apps.shared.matting.alpha import solve_alpha
from omni.apps.shared.matting.video import Matter, reshape_mattes
from omni.geometry.labels import dilate

SIZE = (200, 240)
COUNT, MIDDLE, SPEED = 15, 7, 10
BROWN = np.float32([130, 70, 40])
NOISE = np.random.default_rng(0).normal(0, 1, (*SIZE, 3)).astype(np.float32)
GROUND = np.float32([120, 160, 190]) + 90 * cv2.GaussianBlur(NOISE, (0, 0), 2)


def draw_body(t, blur=1, speed=SPEED):
    alpha = np.zeros(SIZE, np.float32)
    left = 90 + speed * (t - MIDDLE)
    alpha[40:110, left : left + 60] = alpha[110:170, left + 20 : left + 24] = 1
    return cv2.blur(alpha, (blur, 1))


@cache
def render(blur=1):
    alpha = np.stack([draw_body(t, blur) for t in range(COUNT)])
    frames = GROUND + alpha[..., None] * (BROWN + 3 * NOISE - GROUND)
    return frames.clip(0, 255).astype(np.uint8), alpha


def estimate(frames, labels):
    covered = np.stack([dilate(image > 0, 3) for image in labels])
    return Matter(frames, covered).matte(MIDDLE, labels[MIDDLE].astype(np.uint8))


@pytest.mark.parametrize("blur", [1, 7])
def test_blurred_edges_and_a_thin_leg_are_recovered_from_a_mask_that_is_off(blur):
    frames, truth = render(blur)
    alpha = estimate(frames, np.roll(truth > 0.5, 1, 2))[1]
    near = dilate(truth[MIDDLE] > 0, 3) & dilate(truth[MIDDLE] < 1, 3)
    assert np.abs(alpha - truth[MIDDLE])[near].mean() < 0.04
    assert alpha[115:165, 111].min() > 0.45
    assert not alpha[~dilate(truth[MIDDLE] > 0, 2)].any() and (alpha[45:105, 97:143] == 1).all()


def test_a_leg_that_is_too_blurred_for_the_mask_is_found():
    frames, truth = render(11)
    assert estimate(frames, truth > 0.5)[1][120:125, 112].mean() == pytest.approx(4 / 11, abs=0.1)


@pytest.mark.parametrize("convert", [lambda x: x * np.uint16(16), lambda x: x / np.float32(30)])
def test_deep_formats_get_the_same_matte(convert):
    frames, truth = render(7)
    difference = estimate(convert(frames), truth > 0.5)[1] - estimate(frames, truth > 0.5)[1]
    assert np.abs(difference).mean() < 0.001


def test_a_leg_with_the_color_of_the_background_is_kept():
    frames, truth = render()
    frames = frames.copy()
    frames[:, 130:150] = GROUND[130:150].clip(0, 255)
    assert estimate(frames, truth > 0.5)[1][112:168, 110:114].max(1).min() > 0.5


def test_a_stray_piece_of_a_mask_is_dropped():
    frames, truth = render()
    masks = truth > 0.5
    masks[MIDDLE, 15:19, 100:108] = True
    assert not estimate(frames, masks)[1][:30].any()


def test_a_small_gap_stays_open_and_a_flaw_of_the_mask_is_closed():
    frames, truth = render()
    frames = frames.copy()
    masks = truth > 0.5
    masks[MIDDLE, 60:64, 100:104] = masks[MIDDLE, 90:94, 130:134] = False
    frames[MIDDLE, 60:64, 100:104] = 170, 110, 70
    alpha = estimate(frames, masks)[1]
    assert alpha[61:63, 101:103].max() < 0.1 and alpha[85:99, 125:139].min() == 1


def test_the_shadow_at_a_dark_object_is_left_out():
    _, truth = render()
    frames = np.where(truth[..., None] > 0, 0.3 * GROUND.mean((0, 1)), GROUND)
    frames[MIDDLE, 110:118, 120:148] = 0.3 * GROUND[110:118, 120:148]
    alpha = estimate(frames.clip(0, 255).astype(np.uint8), truth > 0.5)[1]
    assert alpha[113:118, 122:146].max() < 0.5 < alpha[45:108, 95:145].min()


def test_a_post_and_a_flag_in_front_are_left_out_although_the_masks_cover_them():
    frames, truth = render()
    frames = frames.copy()
    frames[:, 80:, 125:135], frames[:, 52:68, 120:134] = 250, (220, 20, 20)
    alpha = estimate(frames, truth > 0.5)[1]
    assert not alpha[80:, 125:135].any() and not alpha[52:68, 120:134].any()
    assert (alpha[45:105, 95:115] == 1).all() and (alpha[85:105, 139:146] == 1).all()


@pytest.mark.parametrize("speed", [SPEED, 0])
@pytest.mark.parametrize("is_lost", [False, True])
def test_a_patch_on_the_object_is_no_occluder_even_if_later_masks_lose_it(speed, is_lost):
    masks = np.stack([draw_body(t, speed=speed) > 0 for t in range(COUNT)])
    frames = np.where(masks[..., None], BROWN, GROUND).clip(0, 255).astype(np.uint8)
    for t, frame in enumerate(frames):
        left = 110 + speed * (t - MIDDLE)
        frame[55:70, left : left + 15] = 250
    masks[MIDDLE + 1 :, :90] &= not is_lost
    assert (estimate(frames, masks)[1][55:70, 110:125] == 1).all()


def test_touching_objects_share_their_border():
    frames, truth = render()
    labels = (truth > 0.5).astype(np.uint8)
    labels[:, :75] *= 4
    mattes = estimate(frames, labels)
    np.testing.assert_allclose((mattes[1] + mattes[4])[45:105, 95:145], 1, atol=1e-5)
    assert not mattes[1][:65].any() and not mattes[4][85:].any()
    grown = reshape_mattes(mattes, 4, 3)
    assert (grown[1] + grown[4]).max() < 1.001 and grown[4][38, 120] == 1 and not grown[1][60, 120]


@pytest.mark.parametrize("box", [np.s_[:, :], np.s_[:1, :1], np.s_[5:6, :], np.s_[1:, :]])
def test_degenerate_masks_in_a_plain_image_are_kept(box):
    mask = np.zeros((12, 12), bool)
    mask[box] = True
    alpha = solve_alpha(np.zeros((12, 12, 3), np.float32), mask, None, np.zeros_like(mask), 1)
    assert np.isfinite(alpha).all() and (alpha[mask] > 0.4).mean() > 0.9
