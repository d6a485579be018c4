import numpy as np
import pytest

from omni.config import OptimConfig, Term
from omni.field.schedules import learning_rate, ramp


def test_a_ramp_is_linear_between_its_ends():
    values = [ramp(Term(10, 0.4, 0.6), fraction) for fraction in (0, 0.4, 0.45, 0.5, 0.6, 1)]
    assert values == pytest.approx([0, 0, 2.5, 5, 10, 10])


def test_a_term_without_a_ramp_is_constant_from_the_first_step():
    assert ramp(Term(0.7), 0) == ramp(Term(0.7), 1) == 0.7


def test_cosine_falls_from_one_to_two_percent_after_a_linear_warm_up():
    plain, warm = OptimConfig(steps=1000, warmup=0), OptimConfig(steps=1000, warmup=50)
    values = [learning_rate(plain, s) for s in range(1001)]
    assert (
        values[0] == 1 and values[500] == pytest.approx(0.51) and values[-1] == pytest.approx(0.02)
    )
    assert np.diff(values).max() < 0
    assert learning_rate(warm, 0) == pytest.approx(1 / 50)
    assert learning_rate(warm, 24) == pytest.approx(values[24] / 2)
    assert learning_rate(warm, 49) == values[49]
