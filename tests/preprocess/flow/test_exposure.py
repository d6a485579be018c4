import cv2
import numpy as np
import pytest

from omni.preprocess.flow.dis import DisFlow, SearchFlow
from omni.preprocess.flow.exposure import match_exposure, match_local_light

ILLUMINATION_CHANGES = {
    "brighter": lambda colors: 1.3 * colors,
    "so bright that it clips": lambda colors: 1.9 * colors,
    "a quarter": lambda colors: colors / 4,
    "white balance": lambda colors: colors * (0.6, 0.8, 1),
    "black level": lambda colors: colors + (0, 5, 15),
    "saturation": lambda colors: 0.7 * colors + 0.3 * colors.mean(-1, keepdims=True),
}


def make_image(seed=0, size=(120, 200)):
    """Generate an image of smooth random colors."""
    noise = np.random.default_rng(seed).uniform(0, 255, (*size, 3)).astype(np.float32)
    smooth = cv2.GaussianBlur(noise, (0, 0), 3)
    return cv2.normalize(smooth, None, 20, 190, cv2.NORM_MINMAX).astype(np.uint8)


def to_uint8(colors):
    return np.clip(colors, 0, 255).round().astype(np.uint8)


def change_illumination(image, name):
    return to_uint8(ILLUMINATION_CHANGES[name](image.astype(float)))


@pytest.mark.parametrize("light", ILLUMINATION_CHANGES)
@pytest.mark.parametrize("shift", [4, 40])
def test_exposure_is_matched_while_the_camera_moves(light, shift):
    """Distant frames come with an approximate flow; nearby frames have none."""
    first, second = make_image()[:, :160], make_image()[:, shift : shift + 160]
    flow = np.full((120, 160, 2), (0.5 - shift, 0), np.float32) if shift > 4 else None
    lit = change_illumination(second, light)
    error = np.abs(match_exposure(first, lit, flow).astype(float) - second)[lit.max(-1) < 255]
    assert error.mean() < 1.5


@pytest.mark.parametrize("factors", [(1.3, 1.3, 1.3), (0.6, 0.8, 1), (1.6, 1.6, 1.6)])
def test_gain_is_undone_in_every_unclipped_pixel(factors):
    first, second = make_image()[:, :160], make_image()[:, 8:168]
    lit = to_uint8(second * np.array(factors))
    assert (
        np.abs(match_exposure(first, lit, None).astype(float) - second)[lit.max(-1) < 255].max()
        <= 4
    )


@pytest.mark.parametrize("width, end, level", [(160, 100, 250), (200, 130, 240)])
def test_content_change_is_not_treated_as_an_exposure_change(width, end, level):
    """A bright object appears, once above and once below the clipping threshold."""
    first, second = make_image()[:, :width], make_image()[:, :width].copy()
    second[20:90, 30:end] = level
    assert match_exposure(first, second, None) is second
    assert match_exposure(first, first, None) is first


def test_wrong_flow_does_not_reduce_contrast():
    """Ordinary least squares would map randomly paired colors to their mean."""
    first, second = make_image(), make_image(1) + np.uint8(50)
    corrected = match_exposure(first, second, np.zeros((120, 200, 2), np.float32))
    assert corrected.mean() == pytest.approx(first.mean(), abs=10)
    assert corrected.std((0, 1)) == pytest.approx(first.std((0, 1)), rel=0.25)


def test_grayscale_video_stays_grayscale():
    first = make_image()[..., [0, 0, 0]]
    corrected = match_exposure(first, change_illumination(first, "brighter"), None)
    assert (
        np.abs(corrected - first.astype(int)).max() <= 1 and np.ptp(corrected, axis=-1).max() == 0
    )


@pytest.mark.parametrize("size", [(1, 1), (2, 300), (120, 200)])
@pytest.mark.parametrize("level", [0, 100, 255])
def test_blank_frames_of_any_size_are_accepted(size, level):
    blank, textured = np.full((*size, 3), level, np.uint8), make_image(size=size)
    for pair in ((blank, textured), (textured, blank), (blank, blank // 2)):
        corrected = match_exposure(*pair, None)
        assert corrected.shape == blank.shape and corrected.dtype == np.uint8


def test_flow_is_right_with_and_without_matching_the_exposure():
    image = make_image()
    first, second = image[:, 4:164].copy(), to_uint8(image[:, :160] * np.array((1.4, 1.3, 1.2)))
    inner = slice(15, -15), slice(15, -15)
    errors = [
        np.abs(DisFlow().estimate(first, target)[inner] - (4, 0)).mean()
        for target in (match_exposure(first, second, None), second)
    ]
    assert max(errors) < 0.1


def test_black_level_jump_does_not_move_a_textureless_wall():
    """The wall has a horizontal color ramp, so a brightness offset resembles a shift."""
    rng, image = np.random.default_rng(0), make_image(size=(160, 204)).astype(float)
    image[40:120] = (130, 40, 40) + np.linspace(0, 1, 204)[:, None] * (0, 25, 75)
    noisy = (part + rng.normal(0, 1, part.shape) for part in (image[:, 4:], image[:, :200]))
    first, second = (part.round().astype(np.uint8) for part in noisy)
    second = change_illumination(second, "black level")
    errors = [
        np.abs(DisFlow().estimate(first, target)[50:110, 40:-15] - (4, 0)).mean()
        for target in (match_exposure(first, second, None), second)
    ]
    assert max(errors) < 0.3


def add_flash(image):
    """Light the left part of an image from nearby, with a glow around the source."""
    y, x = np.indices(image.shape[:2]) / len(image)
    distance = np.hypot(x - 0.3, y - 0.5)[..., None]
    gain = 1 + np.array([0.9, 0.7, 0.3]) / (1 + distance**2 / 0.15)
    return to_uint8(image * gain + np.array([120, 90, 50]) * np.exp(-(distance**2) / 0.03))


@pytest.mark.parametrize("is_source_lit", [False, True])
def test_refining_does_no_harm_to_blurred_flow_under_a_flash(is_source_lit):
    image = to_uint8(0.6 * cv2.GaussianBlur(make_image(size=(192, 330)), (0, 0), 2))
    first, second = image[:, 5:325].copy(), image[:, :320].copy()
    first, second = (add_flash(first), second) if is_source_lit else (first, add_flash(second))
    second = match_exposure(first, second, None)
    coarse, refined = (
        (np.hypot(*(method.estimate(first, second)[10:-10, 10:-10] - (5, 0)).T) < 1).mean()
        for method in (SearchFlow(), DisFlow())
    )
    assert refined > max(0.85, coarse - 0.01)


def test_local_light_spares_an_object_that_the_flow_has_missed():
    first = make_image(size=(192, 320))
    second = first.copy()
    first[60:100, 100:140] = second[60:100, 125:165] = 250
    assert match_local_light(first, second, np.zeros((192, 320, 2), np.float32)) is first
