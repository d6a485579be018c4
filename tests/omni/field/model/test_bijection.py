import pytest
import torch

from omni.field.model.bijection import GlobalMotion, RealNVP, SplineCode

FRAMES = 9
TIMES = torch.tensor([0.0, 3.4, 8.0])


def make_network(state, dtype, **changes):
    """Create a Real NVP with identity initialization or with random weights."""
    torch.manual_seed(3)
    settings = dict(couplings=6, octaves=4, hidden=24, layers=2, bound=0.5)
    network = RealNVP(SplineCode(FRAMES, 8), 8, **(settings | changes))
    if state == "random":
        for layer in network.couplings:
            torch.nn.init.normal_(layer.output.weight, std=0.3)
            torch.nn.init.normal_(layer.output.bias, std=0.3)
    return network.to(dtype)


def random_points(shape, dtype):
    return (
        torch.rand(*shape, 3, dtype=dtype, generator=torch.Generator().manual_seed(1)) * 2.4 - 1.2
    )


@pytest.mark.parametrize("state", ["identity", "random"])
@pytest.mark.parametrize("dtype, tolerance", [(torch.float64, 1e-10), (torch.float32, 1e-4)])
@pytest.mark.parametrize("shape", [(1, 1), (3, 50), (3, 0)])
@torch.no_grad()
def test_inverse_undoes_forward_and_forward_undoes_inverse(shape, dtype, tolerance, state):
    network, x = make_network(state, dtype), random_points(shape, dtype)
    embedding = network.embed(TIMES[: shape[0]].to(dtype))
    y, log_det = network(x, embedding)
    back, inverse_log_det = network.inverse(y, embedding)
    assert torch.allclose(back, x, atol=tolerance, rtol=0)
    assert torch.allclose(inverse_log_det, -log_det, atol=tolerance)
    round_trip = network(network.inverse(x, embedding)[0], embedding)[0]
    assert torch.allclose(round_trip, x, atol=tolerance, rtol=0)
    if state == "random" and x.shape[1] > 1:
        assert (y - x).abs().amax((0, 1)).min() > 0.05, "every axis must be moved"


def test_log_det_equals_the_autograd_jacobian():
    network = make_network("random", torch.float64)
    embedding = network.embed(TIMES[1:2].double())
    for x in random_points((1, 5), torch.float64).unbind(1):
        jacobian = torch.autograd.functional.jacobian(
            lambda p: network(p.view(1, 1, 3), embedding)[0].view(3), x[0]
        )
        log_det = network(x[None], embedding)[1]
        assert abs(log_det).item() > 1e-3
        assert torch.allclose(jacobian.slogdet().logabsdet, log_det, atol=1e-10)


@torch.no_grad()
def test_initial_mapping_is_the_identity():
    network, x = make_network("identity", torch.float32), random_points((3, 50), torch.float32)
    y, log_det = network(x, network.embed(TIMES))
    assert torch.equal(y, x) and not log_det.any()


def test_initial_mapping_has_gradients_in_every_coupling():
    network, x = make_network("identity", torch.float32), random_points((3, 50), torch.float32)
    (network(x, network.embed(TIMES))[0] * x).sum().backward()
    assert all(layer.output.weight.grad.abs().max() > 0 for layer in network.couplings)


def test_log_scale_is_bounded_and_keeps_a_gradient_beyond_the_bound():
    network = make_network("identity", torch.float64, couplings=1)
    bias = network.couplings[0].output.bias
    with torch.no_grad():
        bias[0] = 2.0
    log_det = network(random_points((1, 4), torch.float64), network.embed(TIMES[:1].double()))[1]
    log_det.sum().backward()
    assert log_det.abs().max() < 0.5 and bias.grad[0].abs() > 1e-4


@torch.no_grad()
def test_different_times_map_differently():
    network, x = (
        make_network("random", torch.float32),
        random_points((1, 20), torch.float32).expand(3, -1, -1),
    )
    y = network(x, network.embed(TIMES))[0]
    assert (y[0] - y[1]).abs().max() > 1e-3 and (y[1] - y[2]).abs().max() > 1e-3


@torch.no_grad()
def test_spline_code_has_continuous_second_differences_in_time():
    code = SplineCode(FRAMES, 4).double()
    second = code(torch.arange(0, 8, 1e-3, dtype=torch.float64)).diff(dim=0).diff(dim=0)
    assert second.diff(dim=0).abs().max() < 0.01 * second.abs().max()


def random_motion():
    motion = GlobalMotion(FRAMES)
    torch.manual_seed(5)
    with torch.no_grad():
        motion.matrices.add_(0.2 * torch.randn(FRAMES, 2, 3))
    return motion.double()


@torch.no_grad()
def test_global_motion_is_invertible_and_preserves_depth():
    motion, x = random_motion(), random_points((3, 50), torch.float64)
    matrix = motion.at(TIMES.double())
    moved = GlobalMotion.stabilize(x, matrix)
    assert (moved - x)[..., :2].abs().max() > 0.1 and torch.equal(moved[..., 2], x[..., 2])
    assert torch.allclose(GlobalMotion.restore(moved, matrix), x, atol=1e-12)


@torch.no_grad()
def test_global_motion_interpolates_its_per_frame_matrices():
    motion = random_motion()
    assert torch.allclose(motion.at(torch.arange(FRAMES).double()), motion.matrices, atol=1e-14)


@torch.no_grad()
def test_global_motion_maps_by_rows_of_its_matrix():
    matrix = torch.tensor([[[2.0, 0.5, 0.1], [0.0, 3.0, -0.2]]])
    moved = GlobalMotion.stabilize(torch.tensor([[[1.0, 2.0, 7.0]]]), matrix)
    assert torch.allclose(moved, torch.tensor([[[3.1, 5.8, 7.0]]]))
