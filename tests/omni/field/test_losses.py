import math

import pytest
import torch

from omni.config import LossConfig, ModelConfig, RenderConfig, Term
from omni.field import losses
from omni.field.model.neural import NeuralField
from omni.field.update import term_weights
from omni.geometry.coords import denormalize


def test_robust_flow_is_normalized_by_sigma_and_ignores_unweighted_points():
    residual = torch.tensor([[[3.0, 4.0], [0.0, 0.0], [900.0, 0.0]]])
    sigma = torch.tensor([[2.5, 1.0, 1.0]])
    weight = torch.tensor([[1.0, 1.0, 0.0]])
    expected = math.log(5) / 2
    assert losses.flow_robust(residual, sigma, weight).item() == pytest.approx(expected, rel=1e-5)
    assert losses.flow_robust(10 * residual, 10 * sigma, weight).item() == pytest.approx(expected)


def test_losses_without_any_weighted_point_are_zero_with_a_finite_gradient():
    residual = torch.zeros(2, 3, 2, requires_grad=True)
    zero_weight, sigma = torch.zeros(2, 3), torch.ones(2, 3)
    loss = losses.flow_robust(residual, sigma, zero_weight)
    loss.backward()
    assert loss.item() == 0 and torch.isfinite(residual.grad).all()


def test_a_prediction_far_outside_the_frame_still_has_a_gradient():
    model = ModelConfig(hidden=8, code_dim=4, grid_levels=2)
    field = NeuralField(4, model, RenderConfig())
    with torch.no_grad():
        field.motion.matrices[0, 0, 2] = 6.0
    xy = torch.rand(1, 20, 2) - 0.5
    composited, _ = field.map_rays(field.cast(torch.zeros(1), xy), torch.ones(1))
    assert composited[..., 0].min() > 1
    residual, ones = denormalize(composited[..., :2] - xy, (24, 32)), torch.ones(1, 20)
    losses.flow_robust(residual, ones, ones).backward()
    assert field.motion.matrices.grad[0, 0, 2] > 0.1


def test_acceleration_vanishes_for_constant_velocity():
    now, velocity = torch.randn(3, 4, 3), torch.randn(3, 4, 3)
    constant = losses.acceleration(now - velocity, now, now + velocity)
    assert constant.item() == pytest.approx(0, abs=1e-6)
    assert losses.acceleration(now, now, now + torch.tensor([1.0, 2, 3])).item() == pytest.approx(2)


def test_depth_range_counts_only_the_overshoot():
    depth = torch.tensor([0.0, 1.0, 2.0, -0.5, 2.25])
    expected = (0.25 + 0.0625) / 5
    assert losses.depth_range(depth, 0, 2).item() == pytest.approx(expected)


def test_total_loss_applies_the_scheduled_weights():
    config = LossConfig(flow=Term(2.0), photometric=Term(10.0, 0.0, 0.5), acceleration=Term(0.0))
    terms = {name: torch.tensor(1.0) for name in ("flow", "photometric", "acceleration")}
    for fraction, total in ((0.25, 7.0), (1.0, 12.0)):
        assert losses.weighted_sum(terms, term_weights(config, fraction)).item() == total


def test_robust_photometric_loss_is_quadratic_near_zero_and_linear_far_out():
    errors = losses.COLOR_SCALE * torch.tensor([1e-3, 1e4], dtype=torch.float64)
    values = [losses.photometric_robust(e.expand(1, 1, 3), torch.zeros(3)).item() for e in errors]
    assert values == pytest.approx([5e-7, 9999.00005], rel=1e-6)


def test_bending_equals_the_squared_second_differences():
    f = torch.randn(3, 6, 6, dtype=torch.float32, generator=torch.Generator().manual_seed(0))
    xx, xy, yy = (f.diff(dim=a).diff(dim=b).square().sum() for a, b in ((2, 2), (1, 2), (1, 1)))
    torch.testing.assert_close(losses.bending(f), (xx + 2 * xy + yy) / f.numel())


def test_total_variation_matches_its_definition():
    image = torch.rand(1, 5, 7, generator=torch.Generator().manual_seed(0), requires_grad=True)
    expected = image.diff(dim=1).abs().sum() + image.diff(dim=2).abs().sum()
    actual = losses.total_variation(image)
    torch.testing.assert_close(actual, expected)
    torch.testing.assert_close(*(torch.autograd.grad(value, image) for value in (actual, expected)))
