"""The bijections between the frames and the canonical planes."""

import cv2
import numpy as np
import pytest
import torch

from omni.field.model.layer_motion import LayerMotion

TIMES = torch.tensor([0.0, 0.3, 1.5, 2.9, 4.0])


def make_motion(shift_px):
    """Return the motion of 3 layers, and layers and points in and around a 480 px frame."""
    torch.manual_seed(0)
    motion = LayerMotion(5, 3).requires_grad_(False)
    spread = torch.tensor([[0.15, 0.15, 30], [0.15, 0.15, 30], [2e-4, 2e-4, 0]])
    motion.homographies += spread * torch.randn(5, 3, 3, 3)
    motion.cell_size.uniform_(10, 32)
    for grid in motion.parameters():
        grid.normal_(0, shift_px)
    return motion, torch.randint(3, (5, 4000)), torch.rand(5, 4000, 2).double() * 560 - 40


@pytest.mark.parametrize("shift_px", [2, 40], ids=["smooth", "folding"])
def test_the_round_trip_is_exact_with_perspective_and_at_fractional_times(shift_px):
    motion, layer, xy = make_motion(shift_px)
    bijections = motion().at(TIMES)
    uv = bijections.to_canonical(layer, xy)
    assert (uv - make_motion(0)[0]().at(TIMES).to_canonical(layer, xy)).abs().mean() > shift_px / 2
    assert (bijections.from_canonical(layer, uv) - xy).abs().max() < 1e-6
    back = bijections.to_canonical(layer, bijections.from_canonical(layer, xy))
    assert (back - xy).abs().max() < 1e-6


def test_without_couplings_a_layer_moves_by_its_homography():
    motion, layer, uv = make_motion(0)
    xy = motion().from_canonical(torch.ones_like(layer), uv)
    expected = cv2.perspectiveTransform(uv.numpy(), motion.homographies[3, 1].numpy())
    np.testing.assert_allclose(xy[3], expected[3], atol=1e-6)


def test_gradients_of_the_inverse_equal_finite_differences():
    motion, layer, uv = make_motion(5)
    points = uv[:, :3].clone().requires_grad_()
    assert torch.autograd.gradcheck(lambda p: motion().from_canonical(layer[:, :3], p), points)
