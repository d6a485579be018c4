import cv2
import numpy as np
import pytest
import torch

from omni.config import ModelConfig
from omni.field.model.bijection import Bijection

FRAMES, SIDES_PX = 5, (455, 256)
LIMITS = torch.tensor([[0.0, 0]] + [[1, 3]] * 3 + [[4, 8]] * 5)
TIMES = {"whole": torch.tensor([0, 4, 2]), "fractional": torch.tensor([0.3, 3.99, 1.5])}

pytestmark = pytest.mark.usefixtures("seeded")


def make_bijection(conditioner, deformed=True):
    """Create a bijection whose planes are enlarged and shrunk by half at the frame's corners."""
    model = ModelConfig(conditioner=conditioner, grid_nodes=32, couplings=6, hidden=32, code_dim=8)
    bijection = Bijection(FRAMES, len(LIMITS), model)
    bijection.bands.limits.copy_(LIMITS)
    mean = torch.tensor([1, 0, 228, 0, 1, 128, 0, 0])
    spread = torch.tensor([0.2, 0.2, 40, 0.2, 0.2, 40, 1e-3, 1e-3])
    motion = mean + spread * (2 * torch.rand(FRAMES, len(LIMITS), 8) - 1)
    bijection.planes.motion.copy_(motion[:, LIMITS[:, 0].long()])
    bijection.planes.boxes[:] = torch.tensor([-300, -200, 600, 400])
    for layer in bijection.couplings if deformed else ():
        if conditioner == "grid":
            torch.nn.init.normal_(layer.shifts, std=0.3)
        else:
            torch.nn.init.normal_(layer.output.weight, std=0.4)
    bijection.project()
    return bijection


def draw_points(count=1000):
    """Draw points (N, 1, 3) in the frame, on the knots and between them."""
    knots = torch.randint(len(LIMITS), (count,))
    offset = (torch.rand(count) - 0.5) * (torch.rand(count) > 0.5)
    depth = (knots + offset).clamp(*LIMITS[knots].T)
    return torch.column_stack([torch.rand(count, 2) * torch.tensor(SIDES_PX), depth])[:, None]


@pytest.fixture(params=["grid", "mlp"])
def conditioner(request):
    return request.param


@pytest.mark.parametrize("kind", TIMES)
@torch.no_grad()
def test_the_round_trip_through_another_time_errs_by_less_than_a_hundredth_pixel(conditioner, kind):
    bijection, points, source = make_bijection(conditioner), draw_points(), TIMES[kind]
    canonical, target = bijection(points, source), source.roll(1)
    assert (bijection.inverse(canonical, source) - points).abs().max() < 0.01
    moved = bijection.inverse(canonical, target)
    assert (bijection.inverse(bijection(moved, target), source) - points).abs().max() < 0.01
    planar = bijection.planes(canonical, source, bijection.bands, True)
    assert (planar - points)[..., :2].norm(dim=-1).mean() > 10, "the deformation must be strong"


@torch.no_grad()
def test_whole_frames_give_the_same_map_as_integers_and_as_floats(conditioner):
    bijection, points, times = make_bijection(conditioner), draw_points(), TIMES["whole"]
    expected = bijection(points, times)
    torch.testing.assert_close(bijection(points, times.float()), expected, atol=1e-4, rtol=0)
    for step in (-1e-4, 1e-4):
        torch.testing.assert_close(bijection(points, times + step), expected, atol=0.01, rtol=0)


@pytest.mark.parametrize("kind", TIMES)
@torch.no_grad()
def test_depth_changes_but_stays_in_its_band_and_keeps_the_limits(conditioner, kind):
    bijection, points = make_bijection(conditioner), draw_points()
    before, after = points[..., 2], bijection(points, TIMES[kind])[..., 2]
    near, far = LIMITS[before.round().long()].unbind(-1)
    on_limit = ((before == near) | (before == far))[:, 0]
    assert ((after >= near) & (after <= far)).all() and (after == before)[on_limit].all()
    assert (after - before)[~on_limit].abs().mean() > 0.03


@torch.no_grad()
def test_a_new_bijection_moves_each_band_by_its_homography(conditioner):
    bijection, xy = make_bijection(conditioner, deformed=False), draw_points()[:, 0, :2]
    for knot in (0, 2, 8):
        matrices = []
        for parameters in bijection.planes.motion[[1, 3], knot].double().numpy():
            (a, b, x, c, d, y, g, h), shift = parameters, np.eye(3)
            shift[:2, 2] = x, y
            matrices.append(shift @ [[a, b, 0], [c, d, 0], [g, h, 1]])
        expected = cv2.perspectiveTransform(
            xy[None].numpy(), matrices[1] @ np.linalg.inv(matrices[0])
        )
        points = torch.column_stack([xy, torch.full((len(xy),), knot)])
        moved = bijection.inverse(bijection(points, torch.tensor(1)), torch.tensor(3))
        np.testing.assert_allclose(moved[:, :2], expected[0], atol=0.01)


@torch.no_grad()
def test_planes_remain_invertible_beyond_their_horizon():
    bijection, points = make_bijection("grid", deformed=False), draw_points()
    bijection.planes.motion[..., 6:] = torch.tensor([0.01, -0.005])  # the horizon is in the frame
    for times in TIMES.values():
        assert (bijection.inverse(bijection(points, times), times) - points).abs().max() < 0.01


def test_extreme_network_outputs_leave_an_mlp_invertible():
    bijection, points, times = make_bijection("mlp", deformed=False), draw_points(), TIMES["whole"]
    for layer, bias in zip(bijection.couplings[2::3], (200.0, -200.0), strict=True):
        torch.nn.init.constant_(layer.output.bias, bias)
    assert (bijection.inverse(bijection(points, times), times) - points).abs().max() < 0.01


@pytest.mark.parametrize("kind", TIMES)
def test_no_points_give_no_points(conditioner, kind):
    bijection, points, times = make_bijection(conditioner), torch.zeros(0, 3), TIMES[kind][:0]
    assert bijection.inverse(bijection(points, times), times).shape == (0, 3)
