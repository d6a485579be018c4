import math

import pytest
import torch

from omni.config import LossConfig, ModelConfig, Term
from omni.field.model.bijection import Bijection
from omni.field.training import losses
from omni.field.training.objective import measure_acceleration, term_weights
from omni.field.training.schedules import learning_rate


def test_the_flow_loss_is_smooth_at_zero_isotropic_and_robust():
    residual = torch.tensor([[0.0, 0], [3, 4], [5, 0], [5000, 0]], requires_grad=True)
    loss = losses.flow(residual, 5.0)
    slope = torch.autograd.grad(loss.sum(), residual)[0].norm(dim=-1)
    assert loss[1:3].tolist() == pytest.approx([5 * math.log(2)] * 2, rel=0.01)
    assert slope.tolist() == pytest.approx([0, 0.5, 0.5, 0.001], rel=0.02)


def test_the_photometric_loss_is_smooth_at_zero_and_then_the_rms_difference():
    color = torch.tensor([[0.0, 0, 0], [0.9, 0, 0]], requires_grad=True)
    loss = losses.photometric(color, torch.zeros(3))
    assert not torch.autograd.grad(loss[0], color)[0].any()
    assert loss[1].item() == pytest.approx(0.9 / math.sqrt(3), rel=0.01)


def test_the_depth_prior_prefers_weight_near_the_expected_depth():
    weight = torch.tensor([[0.0, 0.5, 1, 0], [1, 0.5, 0, 0], [0, 0, 0, 1]])
    loss = losses.depth_prior(weight, torch.tensor([[0.0], [1], [5]]), torch.ones(4))
    assert loss[:2].tolist() == pytest.approx([0, math.log(2)], abs=0.05)
    assert 2 < loss[2] == loss[3] < math.inf


def test_acceleration_is_measured_in_pixels_without_the_motion_of_the_planes(seeded):
    bijection = Bijection(3, 2, ModelConfig(grid_nodes=2))
    bijection.planes.boxes[:, 2:] = 100
    bijection.planes.motion.normal_()
    points, frames = torch.rand(3, 8, 3), torch.randint(3, (3, 8))
    for path_px, expected in (([0, 5, 10], 0.0), ([0, 5, 0], 10.0)):
        bijection.couplings[0].shifts.detach()[:] = torch.tensor(path_px).view(3, 1, 1, 1) / 100
        actual = measure_acceleration(bijection, points, frames, 1.0)
        assert actual.item() == pytest.approx(
            losses.flow(torch.tensor([expected])).item(), abs=1e-4
        )


def test_weights_follow_their_ramps():
    config = LossConfig(flow=Term(2.0), photometric=Term(10.0, 0.4, 0.6))
    weights = [term_weights(config, fraction) for fraction in (0, 0.4, 0.45, 0.6, 1)]
    assert [entry["photometric"] for entry in weights] == pytest.approx([0, 0, 2.5, 10, 10])
    assert {entry["flow"] for entry in weights} == {2}


@pytest.mark.parametrize("steps", [1, 4, 1000])
def test_the_learning_rate_rises_and_then_falls_but_no_step_is_wasted(steps):
    rates = [learning_rate(step, steps) for step in range(steps)]
    peak = rates.index(max(rates))
    assert rates[:peak] == sorted(rates[:peak]) and rates[peak:] == sorted(rates[peak:])[::-1]
    assert 0.5 <= max(rates) <= 1 and min(rates) > 0 and rates[-1] == pytest.approx(1 / steps)


def test_distortion_equals_a_double_loop():
    weight = torch.rand(7, 3).softmax(0)
    expected = sum(weight[k] * weight[m] for k in range(7) for m in range(7) if k != m)
    torch.testing.assert_close(losses.distortion(weight), expected)
