"""Helpers that create, interrupt and compare fits."""

from dataclasses import replace

import pytest
import torch
from fits import make_trainer

CPU = torch.device("cpu")

both_models = pytest.mark.parametrize("tiny_config", ["grids", "networks"], indirect=True)


def override(config, **sections):
    """Change the settings of several sections, even those that the configuration does not use."""
    changed = {name: replace(getattr(config, name), **values) for name, values in sections.items()}
    return replace(config, **changed)


def make_cpu_trainer(store, config, path, **optim):
    """Create a CPU trainer, overriding the given `optim` settings."""
    return make_trainer(store, override(config, optim=optim), path, CPU)


def at_step(step, action):
    """Return an `on_scalars` callback that runs `action` when `step` is first reached."""
    pending = [action]

    def callback(now, values):
        if now == step and pending:
            pending.pop()()

    return callback


def diff_states(a, b):
    """Return the paths of the entries that differ between two nested states."""
    if isinstance(a, torch.Tensor):
        return [] if torch.equal(a, b) else [""]
    if isinstance(a, dict):
        assert a.keys() == b.keys()
        return [f"{key}.{name}" for key in a for name in diff_states(a[key], b[key])]
    if isinstance(a, list | tuple):
        assert len(a) == len(b)
        return [f"{i}.{name}" for i in range(len(a)) for name in diff_states(a[i], b[i])]
    return [] if a == b else [""]
