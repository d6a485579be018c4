from dataclasses import replace

import pytest
import torch
from fits import CPU, differences, trainer
from simulated.devices import Graph, simulated
from torch.profiler import ProfilerActivity, profile

from omni.config import load_config
from omni.field.update import CapturedUpdate, term_weights
from omni.pipeline.stages import make_trainer


@pytest.mark.parametrize("settings", [[], ["render.samples=4", "model.planes=0"]])
def test_gradients_read_nothing_on_the_host(small_store, settings, tmp_path):
    """Not even inside torch, whose gradient of `cumprod` looks for zeros: on a GPU each reading
    waits for the device and forbids a CUDA graph."""
    config = load_config("default", ["sampling.pairs=4", *settings])
    run = trainer(small_store, config, tmp_path / "c.pt")
    batch = run.sampler.draw()
    jitter = torch.rand(*batch.visible.shape, config.render.samples) - 0.5
    with profile(activities=[ProfilerActivity.CPU]) as profiled:
        run.update.gradients(batch, jitter, term_weights(config.loss, 0.5))
    names = {event.name for event in profiled.events()}
    assert "aten::mul" in names
    assert not names & {"aten::_local_scalar_dense", "aten::nonzero", "aten::masked_select"}


def arguments(run, step):
    """What one update takes, with a rate and weights that change from step to step."""
    batch, samples = run.sampler.draw(), run.config.render.samples
    shape = *batch.visible.shape, samples
    jitter = torch.rand(shape, generator=run.generator, device=run.device) - 0.5
    return batch, jitter, term_weights(run.config.loss, step / 10), 1 / (1 + step)


@pytest.fixture
def pair(small_store, tiny_config, tmp_path):
    """Two equal trainers on a simulated device; the layer map has no gradient."""
    config = replace(tiny_config, render=replace(tiny_config.render, samples=1))
    path, device = tmp_path / "c.pt", torch.device("cuda:1")
    with simulated():
        yield [make_trainer(small_store, config, path, device) for _ in range(2)]


def assert_same_fields(first, second):
    for a, b in zip(first.field.parameters(), second.field.parameters(), strict=True):
        torch.testing.assert_close(a.cpu(), b.cpu(), rtol=1e-4, atol=1e-5)


@pytest.mark.simulated
def test_captured_updates_are_those_of_the_operations(pair):
    first, second = pair
    for step in range(4):
        for run in pair:
            run.sampler.halvings = step // 2  # a batch of another shape is captured anew
        expected = first.update.update(*arguments(first, step))
        found = second.update(*arguments(second, step))
        assert expected[0].keys() == found[0].keys() and bool(found[2])
        for name, value in expected[0].items():
            torch.testing.assert_close(found[0][name].cpu(), value.cpu(), rtol=1e-4, atol=1e-6)
        torch.testing.assert_close(found[1].cpu(), expected[1].cpu(), rtol=1e-4, atol=1e-4)
    assert not second.update.capture_failed
    assert_same_fields(first, second)


@pytest.mark.simulated
def test_what_is_not_finite_changes_nothing(pair):
    run = pair[0]
    run.update(*arguments(run, 0))
    before = run.state()
    batch, *rest = arguments(run, 1)
    for update in (run.update, run.update.update):
        assert not update(replace(batch, sigma=batch.sigma * float("nan")), *rest)[2]
        after = run.state()
        assert differences(before["field"], after["field"]) == []
        assert differences(before["optimizer"]["state"], after["optimizer"]["state"]) == []


@pytest.mark.simulated
@pytest.mark.parametrize("fault", ["refuses", "does nothing"])
def test_without_a_graph_that_agrees_the_operations_are_used(pair, monkeypatch, caplog, fault):
    """Also at the start of a long warm-up, when hardly anything moves."""

    def refuse(graph):
        raise RuntimeError("operation not permitted when stream is capturing")

    if fault == "refuses":
        monkeypatch.setattr(torch.cuda, "graph", refuse)
    else:
        monkeypatch.setattr(Graph, "replay", lambda graph: None)
    caplog.set_level("INFO", "omni")
    first, second = pair
    for step in range(2):
        for run, update in ((first, first.update.update), (second, second.update)):
            *inputs, _ = arguments(run, step)
            update(*inputs, 1e-6)
    assert second.update.capture_failed and caplog.text.count("CUDA graph") == 1
    assert_same_fields(first, second)


@pytest.mark.simulated
def test_a_capture_without_enough_memory_is_tried_again_with_smaller_batches(pair, monkeypatch):
    run, capture = pair[0], torch.cuda.graph

    def fail(graph):
        monkeypatch.setattr(torch.cuda, "graph", capture)
        raise torch.OutOfMemoryError("CUDA out of memory")

    monkeypatch.setattr(torch.cuda, "graph", fail)
    assert run.train_step() is None and run.sampler.halvings == 1
    assert run.train_step() and not run.update.capture_failed


@pytest.mark.gpu
@pytest.mark.skipif(not torch.cuda.is_available(), reason="needs a CUDA device")
def test_a_fit_by_a_graph_is_that_by_operations(small_store, tiny_config, tmp_path):
    device, errors = torch.device("cuda"), []
    for captured in (True, False):
        config = replace(tiny_config, optim=replace(tiny_config.optim, steps=60, evaluate_every=60))
        run = make_trainer(small_store, config, tmp_path / f"{captured}.pt", device)
        assert isinstance(run.update, CapturedUpdate)
        run.update.capture_failed = not captured
        run.run()
        assert run.update.capture_failed is not captured
        errors.append(run.history[-1]["mean"])
    assert errors[0] == pytest.approx(errors[1], rel=0.05)


@pytest.mark.gpu
@pytest.mark.skipif(not torch.cuda.is_available(), reason="needs a CUDA device")
def test_a_fit_of_one_device_goes_on_on_the_other(small_store, tiny_config, tmp_path):
    path = tmp_path / "c.pt"
    for steps, device in ((4, torch.device("cuda")), (8, CPU)):
        config = replace(tiny_config, optim=replace(tiny_config.optim, steps=8))
        run = make_trainer(small_store, config, path, device)
        run._last_good_state = run._resume() or run.state()
        while run.step < steps:
            assert run.train_step() is not None
            run.step += 1
        run.save()
    assert run.step == 8
