import pytest
import torch
from hypothesis import given
from hypothesis import strategies as st

from omni.field.model.rendering import (
    FAR,
    NEAR,
    UNIT_STEP,
    alpha,
    composite,
    distortion,
    stratified_depths,
    transmittance,
    weights,
)


@given(st.lists(st.floats(0, 1e6), min_size=1, max_size=12), st.floats(1e-4, 2))
def test_weights_are_non_negative_and_sum_to_at_most_one(density, step):
    opacity = alpha(torch.tensor(density, dtype=torch.float64), step)
    weight = weights(opacity)
    assert weight.min() >= 0 and weight.sum() <= 1 + 1e-9
    assert torch.allclose(weight.sum(), 1 - torch.prod(1 - opacity), atol=1e-9)


def test_transmittance_is_the_exclusive_product_of_transparencies():
    result = transmittance(torch.tensor([0.5, 0.25, 0.0, 1.0, 0.3]))
    assert result.tolist() == pytest.approx([1, 0.5, 0.375, 0.375, 0], abs=1e-7)


def test_an_opaque_first_sample_hides_the_rest():
    weight = weights(alpha(torch.tensor([1e4, 3.0, 1e4]), 0.1))
    assert weight.tolist() == pytest.approx([1, 0, 0], abs=1e-9)
    assert composite(weight, torch.tensor([[5.0], [7.0], [-90.0]])).item() == pytest.approx(
        5, abs=1e-3
    )


def test_an_empty_ray_composites_to_the_plain_mean():
    values = torch.randn(4, 6, 3, dtype=torch.float64)
    assert torch.allclose(composite(torch.zeros(4, 6).double(), values), values.mean(-2))


def test_composite_does_not_change_when_all_weights_are_scaled():
    weight = torch.rand(4, 6, dtype=torch.float64) + 0.1
    values = torch.randn(4, 6, 3, dtype=torch.float64)
    exact = (weight[..., None] * values).sum(-2) / weight.sum(-1, keepdim=True)
    for factor in (1.0, 0.2, 0.02):
        assert torch.allclose(composite(factor * weight, values), exact, atol=1e-3)


def test_composite_preserves_a_constant_at_any_opacity():
    weight = torch.tensor([[1e-9, 1e-8], [0.0, 0.0], [0.3, 0.1]])
    assert torch.allclose(composite(weight, torch.full((3, 2, 1), 4.0)), torch.full((3, 1), 4.0))


@pytest.mark.parametrize("samples", [2, 5, 31, 200])
def test_opacity_of_a_homogeneous_medium_does_not_depend_on_the_number_of_samples(samples):
    density, length = 0.7, 1.3
    opacity = alpha(torch.full((samples,), density, dtype=torch.float64), length / samples)
    expected = 1 - torch.exp(torch.tensor(-density * length / UNIT_STEP, dtype=torch.float64))
    assert torch.allclose(weights(opacity).sum(), expected, atol=1e-12)


def test_alpha_matches_omnimotion_at_32_samples():
    assert alpha(torch.tensor(0.7), UNIT_STEP).item() == pytest.approx(1 - 2.718281828**-0.7)
    assert torch.linspace(NEAR, FAR, 32).diff()[0].item() == pytest.approx(UNIT_STEP)


def test_distortion_equals_a_double_loop():
    weight = torch.rand(3, 7, dtype=torch.float64)
    depth = torch.rand(3, 7, dtype=torch.float64).sort(-1).values
    for row in range(3):
        w, z = weight[row].tolist(), depth[row].tolist()
        expected = sum(w[k] * w[m] * abs(z[k] - z[m]) for k in range(7) for m in range(7))
        expected += 0.2 / 3 * sum(v * v for v in w)
        assert distortion(weight, depth, 0.2)[row].item() == pytest.approx(expected, abs=1e-12)


def test_stratified_samples_cover_the_depth_range_with_one_sample_per_bin():
    depths = stratified_depths(torch.rand(2000, 8, dtype=torch.float64) - 0.5)
    assert ((depths // 0.25) == torch.arange(8)).all()
    assert depths.min() < 0.01 and depths.max() > 1.99
