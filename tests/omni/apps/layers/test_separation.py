"""The colors of the layers, given their mattes."""

import numpy as np
import pytest

from omni.apps.layers.separation import extract_objects, restore_background

SIZE = (480, 120)
NO_SHADOWS = np.zeros(SIZE, np.uint8)


def separate(frame, clean, mattes, order=(1,), shadows=NO_SHADOWS):
    """Return the background, the layers and their composite."""
    shown, background = restore_background(frame, clean, mattes, shadows)
    layers = dict(extract_objects(shown, background, mattes, order, shadows))
    composite = background
    for label in order:
        colors, alpha = np.dsplit(layers[label], [3])
        composite = alpha * colors + (1 - alpha) * composite
    return background, layers, composite


def make_box(rows, columns):
    matte = np.zeros(SIZE, np.float32)
    matte[slice(*rows), slice(*columns)] = 1
    return matte


def test_a_soft_edge_does_not_have_the_color_of_the_background():
    clean = np.random.default_rng(0).random((*SIZE, 3), np.float32) * np.float32([0.2, 1, 1])
    alpha = ((40 - np.hypot(*(np.indices(SIZE) - 60))) / 4).clip(0, 1).astype(np.float32)
    color = np.float32([0.8, 0.3, 0.2])
    background, layers, _ = separate(clean + alpha[..., None] * (color - clean), clean, {1: alpha})
    assert np.abs(layers[1][..., 3] - alpha).max() < 0.01
    assert np.abs(layers[1][alpha > 0.2, :3] - color).max() < 0.03
    assert np.abs(background - clean).max() < 0.03


def test_a_halo_is_dropped_and_a_post_that_the_removal_cut_stays_in_the_background():
    clean = np.full((*SIZE, 3), 0.5, np.float32)
    frame = clean.copy()
    frame[19:61, 19:61], frame[20:60, 20:60], frame[:, 60:70] = 0.56, 0.1, 1
    matte = make_box((20, 60), (20, 60))
    background, layers, _ = separate(frame, clean, {1: matte})
    np.testing.assert_array_equal(layers[1][..., 3], matte)
    assert np.abs(background[:, :60] - 0.5).max() < 0.01 and (background[:, 60:70] == 1).all()


def test_noise_in_a_shadow_on_a_nearly_white_background_leaves_no_specks():
    frame = np.ones((*SIZE, 3), np.float32)
    clean = frame.copy()
    frame[20:60, 20:60], clean[16:64, 16:64] = 0.2, 0.95
    matte = make_box((20, 60), (20, 60))
    shadows = make_box((60, 64), (20, 60)).astype(np.uint8)
    assert separate(frame, clean, {1: matte}, shadows=shadows)[1][1][matte == 0, 3].max() < 0.05


@pytest.mark.parametrize("peak", [0.05, 1, 30])
@pytest.mark.parametrize("order", [(1, 2), (2, 1)])
def test_touching_objects_reproduce_the_frame_over_a_wrong_margin(peak, order):
    frame, wrong = peak * np.random.default_rng(0).random((2, *SIZE, 3), np.float32)
    clean = frame.copy()
    clean[10:70, 10:90] = wrong[10:70, 10:90]
    mattes = {1: make_box((20, 60), (20, 51)), 2: make_box((20, 60), (50, 80))}
    for matte in mattes.values():
        matte[:, 50] /= 2
    _, layers, composite = separate(frame, clean, mattes, order)
    assert np.square(composite - frame).mean() < peak**2 / 10**4.5
    assert (layers[1][25:55, 25:45, :3] == frame[25:55, 25:45]).all()
    assert not layers[1][:, 52:].any() and not layers[2][60:].any()
