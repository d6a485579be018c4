"""The warm start resumes and recovers like the rest of the fit."""

import signal

import pytest
import torch
from training_helpers import diff_states, make_cpu_trainer

from omni.field.checkpoint import load_checkpoint
from omni.field.training import loop
from omni.runtime.signals import Interrupted

pytestmark = pytest.mark.usefixtures("short_distillation")

SETTINGS = dict(warm_start_steps=12, steps=2, evaluate_every=4, checkpoint_seconds=0)


@pytest.fixture
def watch(monkeypatch):
    """Return a function that runs `action(loop)` once, before a step of the warm start.

    It returns the list of the steps that the warm start attempts from then on.
    """
    apply_batch = loop.TrainingLoop._apply_batch

    def install(step=None, action=None):
        steps = []

        def spy(self, fraction):
            if self.title == "warm start":
                steps.append(self.step)
                if self.step == step and steps.count(step) == 1:
                    action(self)
            return apply_batch(self, fraction)

        monkeypatch.setattr(loop.TrainingLoop, "_apply_batch", spy)
        return steps

    return install


def kill(_):
    raise SystemExit  # unlike a signal, this leaves no time to save


def terminate(_):
    signal.raise_signal(signal.SIGTERM)


@pytest.mark.parametrize(
    "tiny_config, stop, error, resumed_step",
    [("grids", kill, SystemExit, 6), ("networks", terminate, Interrupted, 7)],
    indirect=["tiny_config"],
)
def test_a_stopped_warm_start_resumes_and_gives_the_same_fit(
    small_store, tiny_config, tmp_path, watch, stop, error, resumed_step
):
    whole, parts = tmp_path / "whole.safetensors", tmp_path / "parts.safetensors"
    make_cpu_trainer(small_store, tiny_config, whole, **SETTINGS).run()
    watch(6, stop)
    with pytest.raises(error):
        make_cpu_trainer(small_store, tiny_config, parts, **SETTINGS)
    steps = watch()
    make_cpu_trainer(small_store, tiny_config, parts, **SETTINGS).run()
    assert steps == list(range(resumed_step, 12))
    assert diff_states(load_checkpoint(parts), load_checkpoint(whole)) == []
    assert set(tmp_path.iterdir()) == {whole, parts}


def test_a_finished_warm_start_is_not_repeated(small_store, tiny_config, tmp_path, watch):
    first = make_cpu_trainer(small_store, tiny_config, tmp_path / "c.safetensors", **SETTINGS)
    steps = watch()
    second = make_cpu_trainer(small_store, tiny_config, tmp_path / "c.safetensors", **SETTINGS)
    assert not steps and diff_states(first.state(), second.state()) == []


def test_a_diverged_warm_start_rolls_back(small_store, tiny_config, tmp_path, watch, caplog):
    steps = watch(6, lambda running: running.model[0].detach().fill_(torch.nan))
    trainer = make_cpu_trainer(small_store, tiny_config, tmp_path / "c.safetensors", **SETTINGS)
    assert steps == [*range(7), *range(4, 12)] and "warm start diverged at step 6" in caplog.text
    assert all(parameter.isfinite().all() for parameter in trainer.field.parameters())


def test_a_warm_start_without_memory_halves_its_batch(
    small_store, tiny_config, tmp_path, watch, caplog
):
    def exhaust(_):
        raise torch.OutOfMemoryError("CUDA out of memory")

    steps = watch(3, exhaust)
    make_cpu_trainer(small_store, tiny_config, tmp_path / "c.safetensors", **SETTINGS)
    assert steps == [*range(4), *range(3, 12)] and "step 3 of the warm start" in caplog.text
