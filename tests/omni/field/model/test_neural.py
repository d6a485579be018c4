import pytest
import torch

from omni.config import ModelConfig, RenderConfig
from omni.field.model.neural import NeuralField

FRAMES = 5
SMALL_MODEL = ModelConfig(
    couplings=4,
    hidden=16,
    code_dim=8,
    grid_levels=2,
    canonical_hidden=8,
)


def random_field(model=SMALL_MODEL, dtype=torch.float64, samples=4, **render):
    """Create a field whose mappings all differ from the identity."""
    torch.manual_seed(0)
    field = NeuralField(FRAMES, model, RenderConfig(samples, **render))
    for layer in field.bijection.couplings:
        torch.nn.init.normal_(layer.output.weight, std=0.3)
    with torch.no_grad():
        field.motion.matrices.add_(0.1 * torch.randn_like(field.motion.matrices))
    return field.to(dtype)


def local_points(groups, count):
    generator = torch.Generator().manual_seed(1)
    unit = torch.rand(groups, count, 3, dtype=torch.float64, generator=generator)
    return torch.cat([2 * unit[..., :2] - 1, 2 * unit[..., 2:]], dim=-1)


@torch.no_grad()
def test_mapping_is_cycle_consistent_at_fractional_times():
    field = random_field()
    x = local_points(3, 40)
    source = torch.tensor([0.0, 1.5, 4.0], dtype=torch.float64)
    target = torch.tensor([3.0, 2.25, 0.0], dtype=torch.float64)
    mapped = field.from_canonical(target, field.to_canonical(source, x))
    back = field.from_canonical(source, field.to_canonical(target, mapped))
    assert (mapped - x).abs().max() > 0.05
    assert torch.allclose(back, x, atol=1e-10, rtol=0)


@torch.no_grad()
def test_a_new_field_is_the_identity():
    field, x = NeuralField(FRAMES, SMALL_MODEL, RenderConfig()), local_points(2, 30).float()
    mapped = field.from_canonical(
        torch.tensor([4.0, 1.0]), field.to_canonical(torch.tensor([0.0, 3.0]), x)
    )
    assert torch.allclose(mapped, x, atol=1e-6)


@torch.no_grad()
def test_stabilized_points_differ_from_local_ones_by_the_global_motion_alone():
    field, x = random_field(), local_points(2, 30)
    times = torch.tensor([0.0, 3.0], dtype=torch.float64)
    canonical = field.to_canonical(times, x)
    stable = field.from_canonical(times, canonical, stabilized=True)
    moved = x.clone()
    moved[..., :2] = field.stabilize(times, x)[..., :2]
    assert torch.allclose(stable, moved, atol=1e-10) and not torch.allclose(stable, x, atol=1e-2)


@torch.no_grad()
def test_a_ray_mapped_to_its_own_time_stays_on_its_pixel():
    field = random_field()
    times, xy = torch.tensor([0.0, 2.5], dtype=torch.float64), local_points(2, 30)[..., :2]
    rays = field.cast(times, xy)
    composited, mapped = field.map_rays(rays, times)
    assert torch.allclose(composited[..., :2], xy, atol=1e-10)
    assert torch.allclose(mapped[..., 2], rays.depth, atol=1e-10)


@torch.no_grad()
def test_rays_cover_the_depth_range_and_are_opaque():
    times, xy = torch.zeros(1, dtype=torch.float64), local_points(1, 30)[..., :2]
    rays = random_field(samples=4).cast(times, xy)
    assert rays.depth[0].tolist() == [[0.25, 0.75, 1.25, 1.75]] * 30
    assert rays.weight.sum(-1)[0].tolist() == pytest.approx([1] * 30)
    assert rays.canonical.shape == (1, 30, 4, 3) and rays.weight.shape == (1, 30, 4)


def test_flow_gradient_reaches_mapping_code_motion_and_volume():
    field = random_field()
    times, xy = torch.tensor([0.0, 2.0]).double(), local_points(2, 30)[..., :2]
    composited, _ = field.map_rays(field.cast(times, xy), times.flip(0))
    composited[..., :2].square().sum().backward()
    for name in ("bijection.code.points", "motion.matrices", "volume.encoding.params"):
        assert field.get_parameter(name).grad.abs().max() > 0, name
    for layer in field.bijection.couplings:
        assert layer.output.weight.grad.abs().max() > 0
