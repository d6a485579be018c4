import numpy as np
import pytest

from omni.preprocess.consistency.sigma import (
    MAX_CORRECTION_FACTOR,
    cycle_residuals,
    estimate_sigma_coefficients,
    load_calibration,
)
from omni.preprocess.flow.pairs import schedule_pairs
from omni.storage.codec import decode_flow, encode_flow

GAPS = [1, 2, 4, 8]
SIZE = (40, 48)


@pytest.fixture
def noisy_store(write_store, tmp_path):
    """Return a factory for stores of a static scene whose flow has Gaussian noise."""

    def make(deviation, provider="dis-wide"):
        rng = np.random.default_rng(0)
        pairs = [tuple(map(int, pair)) for pair in schedule_pairs(17, "log", 8)]
        flows = {pair: rng.normal(0, deviation, (*SIZE, 2)).astype(np.float32) for pair in pairs}
        frames = np.zeros((17, *SIZE, 3), np.uint8)
        folder = tmp_path / f"{deviation}-{provider}"
        store = write_store(folder, frames, pairs, flows)
        store.manifest["stages"]["flow"]["meta"]["provider"] = provider
        return store

    return make


def test_uncalibrated_gaps_use_the_nearest_calibrated_gap():
    coefficients = load_calibration("dis-wide", [1, 2, 3, 32, 64])
    assert all(
        floor > 0 and slope > 0 and cycle >= 0 for floor, slope, cycle in coefficients.values()
    )
    assert coefficients[64] == coefficients[32] and coefficients[3] in (
        coefficients[2],
        load_calibration("dis-wide", [4])[4],
    )


def test_uncalibrated_provider_uses_the_fallback():
    assert load_calibration("plugin-12345678", GAPS) == load_calibration("dis-wide", GAPS)


def test_all_raft_weights_share_a_calibration():
    small, large = "raft-small-c7d41b9c-6updates-256px", "raft-large-ff5fadd5-20updates-480px"
    dis = load_calibration("dis-wide", GAPS)
    assert load_calibration(small, GAPS) == load_calibration(large, GAPS) != dis


def test_sigma_increases_with_flow_noise(noisy_store):
    mean_factors = []
    for deviation in (0.001, 0.05, 0.2):
        store = noisy_store(deviation)
        coefficients = estimate_sigma_coefficients(store, store.consistency, 1.5)
        factors = [coefficients[g][1] / load_calibration("dis-wide", GAPS)[g][1] for g in GAPS]
        assert all(
            1 / MAX_CORRECTION_FACTOR - 0.01 <= factor <= MAX_CORRECTION_FACTOR + 0.01
            for factor in factors
        )
        mean_factors.append(np.mean(factors))
    assert (
        mean_factors[0] < 0.6
        and mean_factors[2] > 1.2
        and mean_factors[0] < mean_factors[1] < mean_factors[2]
    )


def test_cycle_residuals_are_the_disagreement_in_units_of_sigma(noisy_store):
    store = noisy_store(0.0)
    flow = store.flow
    pairs = store.pairs.tolist()
    for k, pair in enumerate(pairs):
        if pair[1] - pair[0] == 2:
            flow[k][:] = encode_flow(decode_flow(flow[k]) + np.float32([0.3, 0.4]))
    coefficients = {g: [0.5, 0.0, 0.0] for g in GAPS}
    residuals = cycle_residuals(store, store.consistency, 1.5, 2, coefficients)
    np.testing.assert_allclose(residuals, 0.5 / (0.5 * 3**0.5), atol=0.02)
    assert len(cycle_residuals(store, store.consistency, 1.5, 1, coefficients)) == 0
