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


@pytest.fixture(scope="module")
def short_initialization():
    """Shorten the initial fit of the couplings, which takes longer than most fits here."""
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr("omni.field.layers.initialization.DEFORMATION_STEPS", 3)
        yield


@pytest.fixture(scope="session")
def tiny_config(request, small_config, neural_config):
    """Smallest settings that exercise the training loop; layered unless `both_fields` is used."""
    config = small_config
    if getattr(request, "param", "layered") == "neural":
        model = replace(
            neural_config.model, couplings=2, hidden=8, grid_levels=2, grid_log2_size=10
        )
        config = replace(neural_config, model=model)
    return replace(config, sampling=replace(config.sampling, pairs=4, points=8))
