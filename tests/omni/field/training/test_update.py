from dataclasses import replace

import pytest
import torch
from fits import make_trainer
from simulated.devices import STATE, Graph, simulated
from torch.profiler import ProfilerActivity, profile
from training_helpers import CPU, both_models, diff_states, make_cpu_trainer

from omni.field.training.objective import term_weights
from omni.field.training.update import CapturedUpdate
from omni.storage.stage import FIT

pytestmark = pytest.mark.usefixtures("short_distillation")


@both_models
def test_gradients_do_not_synchronize_with_the_host(small_store, tiny_config, tmp_path):
    """Host synchronization prevents graph capture, even inside operations such as `cumprod`."""
    trainer = make_cpu_trainer(small_store, tiny_config, tmp_path / "c.safetensors")
    batch, weights, _ = make_update_arguments(trainer, 5)
    with profile(activities=[ProfilerActivity.CPU]) as profiled:
        trainer.update.compute_gradients(batch, weights)
    names = {event.name for event in profiled.events()}
    assert "aten::mul" in names
    assert not names & {"aten::_local_scalar_dense", "aten::nonzero", "aten::masked_select"}


def make_update_arguments(trainer, step):
    """Create the arguments of an update, with a rate and weights that depend on the step."""
    return trainer.sampler.draw(), term_weights(trainer.config.loss, step / 10), 1 / (1 + step)


@pytest.fixture
def trainers(small_store, tiny_config, tmp_path):
    """Two equal trainers on a simulated device."""
    path, device = tmp_path / "c.safetensors", torch.device("cuda:1")
    with simulated():
        yield [make_trainer(small_store, tiny_config, path, device) for _ in range(2)]


def assert_same_fields(first, second):
    for a, b in zip(first.field.parameters(), second.field.parameters(), strict=True):
        torch.testing.assert_close(a.cpu(), b.cpu(), rtol=1e-4, atol=1e-5)


@pytest.mark.simulated
@both_models
def test_captured_updates_match_eager_updates(trainers):
    first, second = trainers
    for step in range(4):
        for trainer in trainers:
            trainer.sampler.halvings = step // 2  # a new batch shape triggers a new capture
        expected = first.update.update(*make_update_arguments(first, step))
        actual = second.update(*make_update_arguments(second, step))
        assert expected[0].keys() == actual[0].keys() and bool(actual[2])
        for name, value in expected[0].items():
            torch.testing.assert_close(actual[0][name].cpu(), value.cpu(), rtol=1e-4, atol=1e-6)
        for residual, reference in zip(actual[1], expected[1], strict=True):
            torch.testing.assert_close(residual.cpu(), reference.cpu(), rtol=1e-4, atol=1e-4)
    assert not second.update.capture_failed
    assert_same_fields(first, second)


@pytest.mark.simulated
def test_a_non_finite_batch_changes_nothing(trainers):
    trainer = trainers[0]
    trainer.update(*make_update_arguments(trainer, 0))
    before = trainer.state()
    batch, *rest = make_update_arguments(trainer, 1)
    for update in (trainer.update, trainer.update.update):
        assert not update(replace(batch, weight=batch.weight * float("nan")), *rest)[2]
        after = trainer.state()
        assert diff_states(before["field"], after["field"]) == []
        assert diff_states(before["optimizer"], after["optimizer"]) == []


@pytest.mark.simulated
@pytest.mark.parametrize("fault", ["refuses", "does nothing"])
def test_a_broken_graph_falls_back_to_eager_mode(trainers, monkeypatch, caplog, fault):
    """The check must also work early in the warm-up, when the learning rate is tiny."""

    def refuse(graph, stream):
        raise RuntimeError("operation not permitted when stream is capturing")

    if fault == "refuses":
        monkeypatch.setattr(torch.cuda, "graph", refuse)
    else:
        monkeypatch.setattr(Graph, "replay", lambda graph: None)
    caplog.set_level("INFO", "omni")
    first, second = trainers
    for step in range(2):
        for trainer, update in ((first, first.update.update), (second, second.update)):
            *inputs, _ = make_update_arguments(trainer, step)
            update(*inputs, 1e-6)
    assert second.update.capture_failed and caplog.text.count("CUDA graph") == 1
    assert_same_fields(first, second)


@pytest.mark.simulated
@pytest.mark.parametrize("graphs", [True, False])
def test_a_fit_survives_a_capture_that_stays_on_its_stream(
    small_store, tiny_config, tmp_path, caplog, graphs
):
    def invalidate(graph, stream):
        STATE.stream = stream
        raise RuntimeError("operation failed due to a previous error during capture")

    config = replace(tiny_config, optim=replace(tiny_config.optim, cuda_graphs=graphs))
    with simulated():  # it restores the function
        torch.cuda.graph = invalidate
        trainer = make_trainer(small_store, config, tmp_path / "c", torch.device("cuda:1"))
        assert trainer.train_step() and STATE.stream is None
    assert ("optim.cuda_graphs=false" in caplog.text) == graphs
    assert FIT.key({}, config) == FIT.key({}, tiny_config)


@pytest.mark.simulated
def test_a_capture_without_enough_memory_is_tried_again_with_smaller_batches(trainers, monkeypatch):
    trainer, capture = trainers[0], torch.cuda.graph

    def fail(graph, stream):
        monkeypatch.setattr(torch.cuda, "graph", capture)
        raise torch.OutOfMemoryError("CUDA out of memory")

    monkeypatch.setattr(torch.cuda, "graph", fail)
    assert trainer.train_step() is None and trainer.sampler.halvings == 1
    assert trainer.train_step() and not trainer.update.capture_failed


@pytest.mark.gpu
@pytest.mark.skipif(not torch.cuda.is_available(), reason="needs a CUDA device")
@both_models
def test_a_captured_fit_matches_an_eager_fit(small_store, tiny_config, tmp_path):
    device, errors = torch.device("cuda"), []
    for captured in (True, False):
        config = replace(tiny_config, optim=replace(tiny_config.optim, steps=60, evaluate_every=60))
        trainer = make_trainer(small_store, config, tmp_path / f"{captured}.safetensors", device)
        assert isinstance(trainer.update, CapturedUpdate)
        trainer.update.capture_failed = not captured
        trainer.run()
        assert trainer.update.capture_failed is not captured
        errors.append(trainer.history[-1]["mean"])
    assert errors[0] == pytest.approx(errors[1], rel=0.05)


@pytest.mark.gpu
@pytest.mark.skipif(not torch.cuda.is_available(), reason="needs a CUDA device")
@both_models
def test_a_gpu_fit_resumes_on_the_cpu(small_store, tiny_config, tmp_path):
    path = tmp_path / "c.safetensors"
    for steps, device in ((4, torch.device("cuda")), (8, CPU)):
        config = replace(tiny_config, optim=replace(tiny_config.optim, steps=8))
        trainer = make_trainer(small_store, config, path, device)
        trainer._last_good_state = trainer._resume() or trainer.state()
        while trainer.step < steps:
            assert trainer.train_step() is not None
            trainer.step += 1
        trainer.save()
    assert trainer.step == 8
