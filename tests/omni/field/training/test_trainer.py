import logging
import signal
import sys
import weakref
from dataclasses import fields, replace

import numpy as np
import pytest
import torch
from fits import get_field, make_predictor
from training_helpers import at_step, both_models, diff_states, make_cpu_trainer

from omni.config import LossConfig, Term, load_config
from omni.field.checkpoint import load_checkpoint, save_checkpoint
from omni.field.loading import is_fit_finished
from omni.field.training.loop import MAX_ROLLBACKS
from omni.geometry.coords import grid_queries, inside
from omni.pipeline.motion.fit_key import hash_fit
from omni.preprocess.flow.pairs import schedule_pairs
from omni.runtime.signals import Interrupted
from omni.storage.stage import FIT

pytestmark = pytest.mark.usefixtures("short_distillation")

SHIFTS = "bijection.couplings.0.shifts"


@pytest.fixture(scope="module")
def uninterrupted(small_store, tiny_config, tmp_path_factory):
    """Checkpoint after 10 uninterrupted steps."""
    path = tmp_path_factory.mktemp("uninterrupted") / "checkpoint.safetensors"
    trainer = make_cpu_trainer(small_store, tiny_config, path, steps=10, evaluate_every=4)
    trainer.run()
    return load_checkpoint(path)


@both_models
@pytest.mark.parametrize("number, step", [(signal.SIGINT, 3), (signal.SIGTERM, 4)])
def test_resuming_after_a_signal_is_bit_exact_and_repeats_no_initialization(
    small_store, tiny_config, tmp_path, monkeypatch, uninterrupted, number, step
):
    path = tmp_path / "checkpoint.safetensors"
    settings = dict(steps=10, evaluate_every=4)
    first = make_cpu_trainer(small_store, tiny_config, path, **settings)
    first.on_scalars = at_step(step, lambda: signal.raise_signal(number))
    handler = signal.getsignal(number)
    with pytest.raises(KeyboardInterrupt):
        first.run()
    assert signal.getsignal(number) is handler, "the previous handler is restored"
    assert step <= load_checkpoint(path)["step"] <= step + 1
    monkeypatch.setattr("omni.field.training.trainer.initialize_field", None)
    make_cpu_trainer(small_store, tiny_config, path, **settings).run()
    assert diff_states(load_checkpoint(path), uninterrupted) == []


@pytest.mark.parametrize("seconds", [0, 1e6], ids=["periodic save", "last save"])
def test_a_signal_during_a_save_stops_after_it(
    small_store, tiny_config, tmp_path, monkeypatch, seconds
):
    """This includes the final save, because rendering and export can take a long time."""
    path = tmp_path / "checkpoint.safetensors"
    trainer = make_cpu_trainer(small_store, tiny_config, path, steps=3, checkpoint_seconds=seconds)
    trainer.on_images = lambda fit: fit.step == 3 and pytest.fail("the fit continued")

    def interrupted_save(path, state):
        if state["step"] == 3:
            signal.raise_signal(signal.SIGTERM)
        save_checkpoint(path, state)

    monkeypatch.setattr("omni.field.training.loop.save_checkpoint", interrupted_save)
    with pytest.raises(Interrupted):
        trainer.run()
    state = load_checkpoint(path)
    assert state["step"] == 3 and state["finished"]


def test_a_batch_is_freed_after_running_out_of_memory(small_store, tiny_config, tmp_path):
    """The failed batch must be freed before the smaller one is allocated."""
    trainer = make_cpu_trainer(small_store, tiny_config, tmp_path / "c.safetensors", steps=3)
    counts = trainer.sampler.counts
    alive, draw, halve, live_locals = [], trainer.sampler.draw, trainer._halve_batch, []

    def spy_draw(fraction):
        batch = draw()
        alive.append(weakref.ref(batch.xy))
        return batch

    def spy_halve():
        frame = sys._getframe(1)
        live_locals.append([name for name, value in frame.f_locals.items() if value is not None])
        assert alive.pop()() is None
        halve()

    def fail(gradient):
        raise torch.OutOfMemoryError("CUDA out of memory")

    trainer.sampler.draw, trainer._halve_batch = spy_draw, spy_halve
    handle = trainer.field.volume.voxels.register_hook(fail)
    assert trainer.train_step() is None and live_locals == [["self", "fraction"]]
    handle.remove()
    assert trainer.train_step() is not None
    assert trainer.sampler.counts == [count // 2 for count in counts]


def test_running_out_of_memory_with_one_ray_of_each_kind_is_an_error(
    small_store, tiny_config, tmp_path
):
    def fail(*arguments):
        raise MemoryError

    trainer = make_cpu_trainer(small_store, tiny_config, tmp_path / "c.safetensors")
    trainer.update = fail
    with pytest.raises(MemoryError):
        trainer.run()
    assert trainer.sampler.counts == [1, 1, 1]


def test_a_finished_fit_is_not_repeated(small_store, tiny_config, tmp_path):
    path = tmp_path / "checkpoint.safetensors"
    make_cpu_trainer(small_store, tiny_config, path, steps=3).run()
    written = path.stat().st_mtime_ns
    again = make_cpu_trainer(small_store, tiny_config, path, steps=3)
    again.run()
    assert again.step == 3 and path.stat().st_mtime_ns == written


def test_changed_settings_restart_the_fit(small_store, tiny_config, tmp_path, caplog):
    path = tmp_path / "checkpoint.safetensors"
    make_cpu_trainer(small_store, tiny_config, path, steps=3).run()
    other = make_cpu_trainer(small_store, tiny_config, path, steps=2)
    with caplog.at_level(logging.WARNING, "omni"):
        other.run()
    assert other.step == 2 and "restarting the fit" in caplog.text


def test_a_fit_is_identified_by_the_settings_that_affect_its_result(
    small_store, tiny_config, tmp_path
):
    path = tmp_path / "checkpoint.safetensors"
    make_cpu_trainer(small_store, tiny_config, path, steps=3).run()
    config = replace(tiny_config, optim=replace(tiny_config.optim, steps=3))
    same = replace(config, threads=3, optim=replace(config.optim, checkpoint_seconds=7.0))
    assert is_fit_finished(path, hash_fit(small_store, same))
    for other in (
        replace(config, seed=1),
        replace(config, model=replace(config.model, bands=3)),
        replace(config, flow=replace(config.flow, cycle_threshold=2.0)),
    ):
        assert not is_fit_finished(path, hash_fit(small_store, other))
    assert not is_fit_finished(path, FIT.key(small_store.keys, config, "other tracks"))


@pytest.mark.parametrize(
    "changes",
    [{"step": "3"}, {"step": -1}, {"step": 1.0}, {"finished": 1}, {"finished": None}, {"key": []}],
)
def test_a_crafted_checkpoint_gives_no_progress(uninterrupted, tmp_path, changes):
    path = tmp_path / "checkpoint.safetensors"
    for state, expected in ((uninterrupted, True), (uninterrupted | changes, False)):
        save_checkpoint(path, state)
        assert is_fit_finished(path, uninterrupted["key"]) == expected


def test_a_damaged_checkpoint_is_replaced_by_a_new_fit(small_store, tiny_config, tmp_path, caplog):
    path = tmp_path / "checkpoint.safetensors"
    path.write_bytes(b"cut short")
    with caplog.at_level(logging.WARNING, "omni"):
        make_cpu_trainer(small_store, tiny_config, path, steps=2).run()
    assert load_checkpoint(path)["step"] == 2 and "damaged" in caplog.text


def inject_nan(trainer, name, index=slice(None)):
    def action():
        with torch.no_grad():
            trainer.field.get_parameter(name).view(-1)[index] = float("nan")

    return action


@pytest.mark.parametrize("step", [3, 4], ids=["between evaluations", "just before one"])
@pytest.mark.parametrize(
    "tiny_config, name",
    [
        ("grids", SHIFTS),
        ("grids", "volume.voxels"),
        ("networks", "bijection.couplings.0.code"),
    ],
    indirect=["tiny_config"],
)
def test_a_non_finite_loss_rolls_back_lowers_the_rate_and_continues(
    small_store, tiny_config, tmp_path, caplog, name, step
):
    path = tmp_path / "checkpoint.safetensors"
    trainer = make_cpu_trainer(small_store, tiny_config, path, steps=8, evaluate_every=4)
    trainer.on_scalars = at_step(step, inject_nan(trainer, name))
    with caplog.at_level(logging.WARNING, "omni"):
        trainer.run()
    assert caplog.text.count("diverged") == 1
    state = load_checkpoint(path)
    assert (state["step"], state["rollbacks"], state["rate"]) == (8, 1, 0.5)
    assert all(torch.isfinite(value).all() for value in state["field"].values())
    assert [entry["step"] for entry in state["history"]] == [4, 8]


@pytest.mark.slow
def test_resumed_and_uninterrupted_fits_roll_back_to_the_same_state(
    small_store, tiny_config, tmp_path
):
    """The rollback target is not the resumed checkpoint, which may itself contain NaN."""
    settings = dict(steps=10, evaluate_every=4)
    reference = make_cpu_trainer(
        small_store, tiny_config, tmp_path / "whole.safetensors", **settings
    )
    reference.on_scalars = at_step(7, inject_nan(reference, SHIFTS))
    reference.run()
    first = make_cpu_trainer(small_store, tiny_config, tmp_path / "parts.safetensors", **settings)

    def corrupt_and_stop():
        inject_nan(first, SHIFTS)()
        signal.raise_signal(signal.SIGTERM)

    first.on_scalars = at_step(7, corrupt_and_stop)
    with pytest.raises(KeyboardInterrupt):
        first.run()
    make_cpu_trainer(small_store, tiny_config, tmp_path / "parts.safetensors", **settings).run()
    expected, resumed = (load_checkpoint(tmp_path / f"{n}.safetensors") for n in ("whole", "parts"))
    assert resumed["rollbacks"] == 1 and diff_states(resumed, expected) == []


def test_a_gradient_that_is_not_finite_never_reaches_the_parameters(
    small_store, tiny_config, tmp_path, caplog
):
    """This must hold even if the loss and the gradients of the couplings are finite."""
    trainer = make_cpu_trainer(
        small_store, tiny_config, tmp_path / "c.safetensors", steps=6, evaluate_every=3
    )
    calls = []

    def corrupt_gradient(gradient):
        calls.append(1)
        return gradient * float("nan") if len(calls) == 3 else gradient

    trainer.field.volume.voxels.register_hook(corrupt_gradient)
    with caplog.at_level(logging.WARNING, "omni"):
        trainer.run()
    assert "diverged at step 2:" in caplog.text and trainer.rollbacks == 1 and trainer.step == 6


@pytest.mark.parametrize("name", [SHIFTS, "volume.voxels"])
def test_a_non_finite_parameter_in_the_last_step_is_rolled_back(
    small_store, tiny_config, tmp_path, name
):
    """This includes parameters that do not affect the held-out error."""
    trainer = make_cpu_trainer(small_store, tiny_config, tmp_path / "c.safetensors", steps=8)
    trainer.on_scalars = at_step(8, inject_nan(trainer, name, index=0))
    trainer.run()
    assert trainer.step == 8 and trainer.rollbacks == 1
    assert all(torch.isfinite(p).all() for p in trainer.field.parameters())
    assert [entry["step"] for entry in trainer.history] == [4, 8]


def test_a_fit_that_keeps_diverging_stops(small_store, tiny_config, tmp_path):
    trainer = make_cpu_trainer(small_store, tiny_config, tmp_path / "c.safetensors", steps=30)
    trainer.on_scalars = lambda step, values: inject_nan(trainer, SHIFTS)()
    trainer.run()
    assert trainer.finished and trainer.rollbacks == MAX_ROLLBACKS + 1
    assert all(torch.isfinite(p).all() for p in trainer.field.parameters())


def test_patience_stops_a_fit_that_no_longer_improves(small_store, tiny_config, tmp_path):
    zero_rates = dict(lr_bijection=0.0, lr_volume=0.0)
    config = replace(tiny_config, loss=replace(tiny_config.loss, distortion=Term(0.2, 0.3, 0.6)))
    trainer = make_cpu_trainer(
        small_store,
        config,
        tmp_path / "c.safetensors",
        steps=20,
        evaluate_every=2,
        patience=2,
        **zero_rates,
    )
    trainer.run()
    assert trainer.step == 14, "the ramps end at step 12, and two evaluations are no better"


@pytest.mark.slow
def test_photometric_loss_corrects_drifting_flow(write_store, small_config, scene, tmp_path):
    """All flows drift by 0.1 px per frame, which the cycle consistency check cannot detect."""
    frames = np.stack([scene.frame(t) for t in range(scene.num_frames)])
    pairs = [tuple(map(int, pair)) for pair in schedule_pairs(scene.num_frames, "log", 4)]
    drift = np.array([0.1, -0.1], np.float32)
    flows = {(i, j): scene.flow(i, j) + (j - i) * drift for i, j in pairs}
    store = write_store(tmp_path, frames, pairs, flows)
    queries = grid_queries(store.video_size, 0, 6)
    xy, times = queries[:, :0:-1] / 2, np.arange(scene.num_frames)
    truth = np.stack([scene.track(xy, 0, t) for t in times], 1)
    in_frame = inside(truth, scene.size).all(1)  # the median ignores the occluded points
    medians = []
    for term in (Term(0), small_config.loss.photometric):
        loss = replace(small_config.loss, photometric=term)
        trainer = make_cpu_trainer(
            store, replace(small_config, loss=loss), tmp_path / f"{term.weight}.safetensors"
        )
        trainer.run()
        estimate = get_field(trainer).track(queries, times).xy / 2
        medians.append(np.median(np.linalg.norm(estimate - truth, axis=-1)[in_frame][:, -1]))
    assert medians[0] > 0.4 and medians[1] < 0.6 * medians[0], medians


@pytest.mark.slow
@pytest.mark.parametrize(
    "setting",
    [
        *(f"loss.{term.name}" for term in fields(LossConfig)),
        "sampling.mining",
        "optim.warm_start_steps",
    ],
)
def test_every_part_of_the_fit_has_an_effect(small_store, small_config, tmp_path, setting):
    shifts = []
    for index, config in enumerate([small_config, load_config(small_config, [f"{setting}=0"])]):
        trainer = make_cpu_trainer(small_store, config, tmp_path / f"{index}.safetensors", steps=5)
        trainer.run()
        shifts.append(trainer.field.state_dict()[SHIFTS])
    assert not torch.equal(*shifts)


@both_models
def test_a_two_frame_video_can_be_fitted_and_tracked(write_store, tiny_config, scene, tmp_path):
    pairs = [(0, 1), (1, 0)]
    frames = np.stack([scene.frame(t) for t in range(2)])
    store = write_store(tmp_path, frames, pairs, {pair: scene.flow(*pair) for pair in pairs})
    trainer = make_cpu_trainer(store, tiny_config, tmp_path / "c.safetensors", steps=3)
    trainer.run()
    tracks = make_predictor(store, get_field(trainer)).tracks([[0, 10, 10], [1, 20, 30]])
    assert trainer.rollbacks == 0 and np.isfinite(tracks.tracks).all()
