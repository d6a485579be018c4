"""Mattes against a known background."""

import numpy as np
import pytest

from omni.apps.layers.matting import extract_objects

SIZE = (480, 120)


def composite(background, layers, order):
    for label in order:
        colors, alpha = np.dsplit(layers[label], [3])
        background = alpha * colors + (1 - alpha) * background
    return background


def test_a_soft_edge_is_recovered_without_the_color_of_the_background():
    background = np.random.default_rng(0).random((*SIZE, 3), np.float32) * np.float32([0.2, 1, 1])
    alpha = ((40 - np.hypot(*(np.indices(SIZE) - 60))) / 4).clip(0, 1).astype(np.float32)
    color = np.float32([0.8, 0.3, 0.2])
    frame = background + alpha[..., None] * (color - background)
    labels = (alpha > 0.5).astype(np.uint8)
    layer = dict(extract_objects(frame, background, labels, [1], labels))[1]
    assert np.abs(layer[..., 3] - alpha).max() < 0.03
    assert np.abs(layer[alpha > 0.2, :3] - color).max() < 0.03


def test_noise_on_a_nearly_white_background_leaves_no_specks():
    frame, labels = np.ones((*SIZE, 3), np.float32), np.zeros(SIZE, np.uint8)
    background = frame.copy()
    frame[20:60, 20:60], labels[20:60, 20:60], background[16:64, 16:64] = 0.2, 1, 0.95
    layer = dict(extract_objects(frame, background, labels, [1], labels))[1]
    assert layer[labels == 0, 3].max() < 0.05


@pytest.mark.parametrize("peak", [0.05, 1, 30])
@pytest.mark.parametrize("order", [(1, 2), (2, 1)])
def test_touching_objects_reproduce_the_frame_over_a_wrong_margin(peak, order):
    frame, wrong = peak * np.random.default_rng(0).random((2, *SIZE, 3), np.float32)
    labels, background = np.zeros(SIZE, np.uint8), frame.copy()
    labels[20:60, 20:50], labels[20:60, 50:80] = 1, 2
    background[10:70, 10:90] = wrong[10:70, 10:90]
    layers = dict(extract_objects(frame, background, labels, order, labels))
    assert np.square(composite(background, layers, order) - frame).mean() < peak**2 / 10**4.5
    assert (layers[1][25:55, 25:45, :3] == frame[25:55, 25:45]).all()
    assert not layers[1][:, 52:].any() and not layers[2][70:].any()
