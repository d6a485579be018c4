"""Fixtures for the tests of the field."""

import pytest
import torch
from training_helpers import override


@pytest.fixture
def seeded():
    torch.manual_seed(0)


@pytest.fixture(scope="module", autouse=True)
def trainer_constants():
    """Report scalars after every step."""
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr("omni.field.training.loop.LOG_INTERVAL_STEPS", 1)
        yield


@pytest.fixture(scope="module")
def short_distillation():
    """Shorten the initialization of a hash grid, which takes longer than most fits here."""
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr("omni.field.training.initialization.distillation.DISTILLATION_STEPS", 3)
        yield


@pytest.fixture(scope="session")
def tiny_config(request, small_config, neural_config):
    """Smallest settings that exercise training; with grids unless `both_models` is used."""
    config = neural_config if getattr(request, "param", "grids") == "networks" else small_config
    return override(
        config,
        model=dict(bands=2, grid_nodes=8, hidden=8, hash_levels=2, hash_log2_size=10),
        sampling=dict(num_tracks=200, track_rays=32, color_rays=64),
        optim=dict(warm_start_steps=3),
    )
