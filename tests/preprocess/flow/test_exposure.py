import cv2
import numpy as np
import pytest

from omni.preprocess.flow.dis import DisFlow
from omni.preprocess.flow.exposure import match_exposure

LIGHTS = {
    "brighter": lambda colours: 1.3 * colours,
    "so bright that it clips": lambda colours: 1.9 * colours,
    "a quarter": lambda colours: colours / 4,
    "white balance": lambda colours: colours * (0.6, 0.8, 1),
    "black level": lambda colours: colours + (0, 5, 15),
    "saturation": lambda colours: 0.7 * colours + 0.3 * colours.mean(-1, keepdims=True),
}


def picture(seed=0, size=(120, 200)):
    """Smooth colours."""
    noise = np.random.default_rng(seed).uniform(0, 255, (*size, 3)).astype(np.float32)
    smooth = cv2.GaussianBlur(noise, (0, 0), 3)
    return cv2.normalize(smooth, None, 20, 190, cv2.NORM_MINMAX).astype(np.uint8)


def as_bytes(colours):
    return np.clip(colours, 0, 255).round().astype(np.uint8)


def in_light(image, name):
    return as_bytes(LIGHTS[name](image.astype(float)))


@pytest.mark.parametrize("light", LIGHTS)
@pytest.mark.parametrize("shift", [4, 40])
def test_light_is_taken_from_the_other_frame_while_the_camera_moves(light, shift):
    """The flow between near frames is not known yet; that between far ones roughly is."""
    first, second = picture()[:, :160], picture()[:, shift : shift + 160]
    flow = np.full((120, 160, 2), (0.5 - shift, 0), np.float32) if shift > 4 else None
    lit = in_light(second, light)
    off = np.abs(match_exposure(first, lit, flow).astype(float) - second)[lit.max(-1) < 255]
    assert off.mean() < 1.5


@pytest.mark.parametrize("factors", [(1.3, 1.3, 1.3), (0.6, 0.8, 1), (1.6, 1.6, 1.6)])
def test_a_factor_of_light_is_taken_back_in_every_pixel(factors):
    first, second = picture()[:, :160], picture()[:, 8:168]
    lit = as_bytes(second * np.array(factors))
    assert (
        np.abs(match_exposure(first, lit, None).astype(float) - second)[lit.max(-1) < 255].max()
        <= 4
    )


@pytest.mark.parametrize("width, end, level", [(160, 100, 250), (200, 130, 240)])
def test_a_change_of_the_picture_is_no_change_of_light(width, end, level):
    """One thing is so bright that it may be clipped, and the other is not."""
    first, second = picture()[:, :width], picture()[:, :width].copy()
    second[20:90, 30:end] = level
    assert match_exposure(first, second, None) is second
    assert match_exposure(first, first, None) is first


def test_wrong_flow_takes_no_contrast_away():
    """By least squares the best guess for a colour that is paired by chance is the mean."""
    first, second = picture(), picture(1) + np.uint8(50)
    found = match_exposure(first, second, np.zeros((120, 200, 2), np.float32))
    assert found.mean() == pytest.approx(first.mean(), abs=10)
    assert found.std((0, 1)) == pytest.approx(first.std((0, 1)), rel=0.25)


def test_a_grey_video_stays_grey():
    first = picture()[..., [0, 0, 0]]
    found = match_exposure(first, in_light(first, "brighter"), None)
    assert np.abs(found - first.astype(int)).max() <= 1 and np.ptp(found, axis=-1).max() == 0


@pytest.mark.parametrize("size", [(1, 1), (2, 300), (120, 200)])
@pytest.mark.parametrize("level", [0, 100, 255])
def test_frames_of_any_size_that_show_nothing_are_no_fault(size, level):
    blank, shown = np.full((*size, 3), level, np.uint8), picture(size=size)
    for pair in ((blank, shown), (shown, blank), (blank, blank // 2)):
        found = match_exposure(*pair, None)
        assert found.shape == blank.shape and found.dtype == np.uint8


def test_flow_does_not_take_light_for_motion():
    image = picture()
    first, second = image[:, 4:164].copy(), as_bytes(image[:, :160] * np.array((1.4, 1.3, 1.2)))
    inner = slice(15, -15), slice(15, -15)
    errors = [
        np.abs(DisFlow().estimate(first, other)[inner] - (4, 0)).mean()
        for other in (match_exposure(first, second, None), second)
    ]
    assert errors[0] < 0.1 < errors[1]


def test_an_even_wall_does_not_move_when_the_black_level_jumps():
    """Its colour changes from left to right, so that it looks as before some pixels further on."""
    rng, image = np.random.default_rng(0), picture(size=(160, 204)).astype(float)
    image[40:120] = (130, 40, 40) + np.linspace(0, 1, 204)[:, None] * (0, 25, 75)
    noisy = (part + rng.normal(0, 1, part.shape) for part in (image[:, 4:], image[:, :200]))
    first, second = (part.round().astype(np.uint8) for part in noisy)
    second = in_light(second, "black level")
    errors = [
        np.abs(DisFlow().estimate(first, other)[50:110, 40:-15] - (4, 0)).mean()
        for other in (match_exposure(first, second, None), second)
    ]
    assert errors[0] < 0.3 and errors[1] > 3
