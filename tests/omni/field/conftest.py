"""Fixtures for the training tests."""

from dataclasses import replace

import pytest


@pytest.fixture(scope="package", autouse=True)
def log_every_step():
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr("omni.field.trainer.LOG_INTERVAL_STEPS", 1)
        yield


@pytest.fixture(scope="session")
def tiny_config(small_config):
    """Smallest configuration that exercises the training loop."""
    return replace(
        small_config,
        model=replace(
            small_config.model, planes=0, couplings=2, hidden=8, grid_levels=2, grid_log2_size=10
        ),
        render=replace(small_config.render, samples=2),
        sampling=replace(small_config.sampling, pairs=4, points=8),
    )
