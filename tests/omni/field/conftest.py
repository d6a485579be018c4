"""Fixtures for the training tests."""

from dataclasses import replace

import pytest


@pytest.fixture(scope="module", autouse=True)
def trainer_constants():
    """Report scalars after every step, and evaluate on fewer points for speed."""
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr("omni.field.trainer.LOG_INTERVAL_STEPS", 1)
        patch.setattr("omni.field.trainer.NUM_HELD_OUT", 2048)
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
