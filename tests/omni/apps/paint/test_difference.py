"""Finding the edit in a changed copy of a frame."""

import cv2
import numpy as np
import pytest

from omni.apps.paint.difference import extract_edit
from tests.footage import pan

FRAME = np.dstack(list(pan(3, 40, 30))).astype(np.uint8)
FRAME[55:85, 85:115] = FRAME[55:85, 85:115] // 4 + (20, 170, 20)
BT709_AS_BT601 = np.array(
    [[0.9136, 0.0785, 0.0079], [-0.105, 1.1722, -0.0672], [0.0096, 0.0322, 0.9582]]
)
SHIFTS = {
    "none": FRAME,
    "matrix": FRAME @ BT709_AS_BT601.T,
    "range": (FRAME - 16.0) * 255 / 219,
    "gamma": 255 * (FRAME / 255) ** 0.8,
    "white balance": FRAME * [1.06, 1, 0.92],
}


def save_and_load(image, quality):
    image = np.rint(image).clip(0, 255).astype(np.uint8)
    if quality is None:
        return image
    encoded = cv2.imencode(".jpg", image[..., ::-1], [cv2.IMWRITE_JPEG_QUALITY, quality])[1]
    return cv2.imdecode(encoded, cv2.IMREAD_COLOR)[..., ::-1]


@pytest.mark.parametrize("quality", [None, pytest.param(75, marks=pytest.mark.slow), 50])
@pytest.mark.parametrize("shift", SHIFTS)
def test_only_the_edits_are_found(shift, quality):
    copy = SHIFTS[shift].astype(float)
    assert not extract_edit(FRAME, save_and_load(copy, quality))[1].any()
    square, speck, shadow = np.s_[20:30, 40:50], np.s_[20:22, 100:102], np.s_[60:85, 10:40]
    copy[square], copy[speck] = (255, 0, 255), 0
    copy[shadow] -= 12
    _, alpha = extract_edit(FRAME, save_and_load(copy, quality))
    assert alpha[square].all() and alpha[speck].all() and alpha[shadow].mean() > 0.9
    near = cv2.dilate(np.uint8((copy != SHIFTS[shift]).any(-1)), np.ones((7, 7)))
    assert alpha[near == 0].mean() < 0.003


@pytest.mark.parametrize("shift", SHIFTS)
def test_a_retouch_gets_the_colors_of_the_video(shift):
    copy = save_and_load(SHIFTS[shift], None)
    copy[10:40, 10:40] = copy[55:85, 85:115]
    colors, _ = extract_edit(FRAME, copy)
    assert np.abs(colors[10:40, 10:40] - FRAME[55:85, 85:115]).mean() < 1


@pytest.mark.parametrize("scale", [np.uint8(1), np.uint16(16), np.float32(0.01)])
def test_faint_single_pixels_count_in_an_exact_copy(scale):
    copy = FRAME.copy()
    copy[5, 7, 2] -= 4
    assert np.argwhere(extract_edit(FRAME * scale, copy * scale)[1]).tolist() == [[5, 7]]


@pytest.mark.parametrize("quality", [None, 75])
@pytest.mark.parametrize("rows", [48, 64, 96])
def test_a_large_edit_is_not_a_color_shift(rows, quality):
    copy = FRAME.copy()
    copy[:rows] = 20, 40, 230
    colors, alpha = extract_edit(FRAME, save_and_load(copy, quality))
    assert alpha[:rows].mean() > 0.99 and alpha[rows + 4 :].sum() < 40
    np.testing.assert_allclose(colors[20, 20], (20, 40, 230), atol=4)


@pytest.mark.parametrize("quality", [None, 75])
def test_recoloring_the_only_colorful_object_is_not_a_color_shift(quality):
    frame, box = FRAME[..., [0, 0, 0]].copy(), np.s_[55:85, 85:115]
    frame[box] = FRAME[box]
    copy = frame.copy()
    copy[box] = FRAME[box][..., [1, 0, 2]]
    assert extract_edit(frame, save_and_load(copy, quality))[1][box].all()


def test_a_faint_retouch_is_whole_and_a_stroke_stays_thin():
    noise = cv2.GaussianBlur(np.random.default_rng(0).normal(size=(96, 128)), (0, 0), 1)
    frame = np.uint8(FRAME / 4 + 90 + 20 * noise[..., None])
    copy = frame.copy()
    copy[10:40, 10:70] = FRAME[10:40, 10:70] / 4 + 90 + 20 * noise[50:80, 10:70, None]
    copy[70, 10:70] = 0
    _, alpha = extract_edit(frame, save_and_load(copy, 75))
    assert alpha[10:40, 10:70].mean() > 0.9
    assert alpha[70, 10:70].all() and alpha[46:].sum() < 2 * 60
