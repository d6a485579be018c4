"""Color coding of flow, depth and error, and image labels."""

import numpy as np
import pytest
import torch
from torchvision.utils import flow_to_image as reference_flow_to_image

from omni.viz.images import depth_to_image, draw_label, error_to_image, flow_to_image, side_by_side


def test_flow_colors_match_torchvision():
    angle = np.linspace(0, 2 * np.pi, 400, endpoint=False)
    length = np.linspace(0, 8, 50)[:, None]
    flow = np.stack([length * np.cos(angle), length * np.sin(angle)], -1).astype(np.float32)
    reference = reference_flow_to_image(torch.from_numpy(flow).movedim(-1, 0)).movedim(0, -1)
    difference = flow_to_image(flow, max_motion=8).astype(int) - reference.numpy()
    # The reference truncates where we round, and quantizes the wheel.
    assert np.abs(difference).max() <= 2


def test_unknown_flow_is_gray_and_no_motion_white():
    flow = np.full((50, 50, 2), 2.0)
    clean = flow_to_image(flow, 4)
    flow[0, 0] = 1e4
    flow[0, 1] = np.nan
    image = flow_to_image(flow, 4)
    np.testing.assert_array_equal(image[1:], clean[1:])
    assert image[0, 1].tolist() == [128, 128, 128]
    assert (flow_to_image(np.zeros((4, 4, 2)), 0) == 255).all()


def test_near_is_bright_and_far_dark():
    depth = np.tile(np.linspace(0, 2, 100), (10, 1))
    depth[0, 50] = 1e6
    brightness = depth_to_image(depth)[5].astype(int).sum(-1)
    assert (np.diff(brightness) <= 0).mean() > 0.95
    assert brightness[0] > 500 and brightness[-1] < 60


@pytest.mark.parametrize("value", [1.0, np.nan])
def test_constant_depth_and_error_maps_are_drawn(value):
    field = np.full((6, 8), value)
    assert depth_to_image(field).shape == error_to_image(field, 1).shape == (6, 8, 3)


def test_max_error_sets_the_color_scale():
    error = np.array([[0.0, 1.0, 2.0, 50.0, np.nan]])
    image = error_to_image(error, max_error=2.0)[0].astype(int)
    assert image[0].sum() < image[1].sum() < image[2].sum()
    assert image[2].tolist() == image[3].tolist()
    assert image[4].tolist() == [128, 128, 128]


def test_side_by_side_adds_gaps_and_labels():
    images = [np.full((240, width, 3), 255, np.uint8) for width in (320, 200)]
    plain = np.hstack([images[0], np.full((240, 2, 3), 24), images[1]])
    labeled = side_by_side(images, ["flow", "depth"])
    differs = (plain != labeled).any(-1)
    assert differs[:40, :100].any() and differs[:40, 322:].any() and not differs[60:].any()


@pytest.mark.parametrize("shade", [0, 128, 255])
def test_label_is_readable_on_any_background(shade):
    patch = draw_label(np.full((240, 320, 3), shade, np.uint8), "Ag")[:20, :20].astype(int)
    assert patch.max() - patch.min() > 150
