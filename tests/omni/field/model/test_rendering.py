import math

import pytest
import torch
from hypothesis import given
from hypothesis import strategies as st

from omni.field.model.rendering import weights


@given(st.lists(st.floats(0, 1e6), min_size=1, max_size=12))
def test_weights_are_transmittance_times_opacity_and_the_last_sample_is_opaque(density):
    opacity = [*(1 - math.exp(-value) for value in density[:-1]), 1]
    expected = [alpha * math.exp(-sum(density[:k])) for k, alpha in enumerate(opacity)]
    actual = weights(torch.tensor(density, dtype=torch.float64))
    assert actual.tolist() == pytest.approx(expected, abs=1e-9) and actual.min() >= 0


def test_an_opaque_sample_hides_the_rest_and_keeps_the_gradient_finite():
    density = torch.tensor([0.0, 1e4, 3.0, 1.0], requires_grad=True)
    weight = weights(density)
    (weight @ torch.arange(4.0)).backward()
    assert weight.tolist() == [0, 1, 0, 0] and density.grad.tolist() == [-1, 0, 0, 0]
