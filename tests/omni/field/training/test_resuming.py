"""Resuming from crafted checkpoints."""

import signal
import subprocess
import sys

import pytest
import torch
from training_helpers import at_step, make_cpu_trainer

from omni.errors import DamagedError
from omni.field.checkpoint import load_checkpoint, save_checkpoint
from omni.runtime.signals import Interrupted


def mutate_state(state, *path, to):
    """Replace the entry of `state` at `path` with `to`, or with `to(entry)` if it is callable."""
    entry = state
    for key in path[:-1]:
        entry = entry[key]
    entry[path[-1]] = to(entry[path[-1]]) if callable(to) else to
    return state


MOMENT = "optimizer", "0", "exp_avg"
LAYOUT, LIMITS = ("field", "volume.layout"), ("field", "bijection.bands.limits")
MUTATIONS = {
    "moments with the wrong shape": (*MOMENT, lambda x: x.flatten()[:1].clone()),
    "moments with the wrong dtype": (*MOMENT, lambda x: x.double()),
    "moments that are not a tensor": (*MOMENT, 1.0),
    "steps with the wrong shape": ("optimizer", "0", "step", torch.ones(3)),
    "state of an unknown parameter": ("optimizer", lambda x: x | {"999": x["0"]}),
    "state by name": ("optimizer", lambda x: x | {"gain": x["0"]}),
    "a parameter with the wrong dtype": ("field", "gain", lambda x: x.long()),
    "a parameter with the wrong shape": ("field", "bijection.couplings.0.shifts", torch.ones(2)),
    "a missing buffer": ("field", lambda x: {k: v for k, v in x.items() if k != "occupancy"}),
    "an unknown knot": ("field", "occupancy", lambda x: x + 100),
    "a slice that ends after the voxels": (*LAYOUT, lambda x: x + torch.tensor([1, 0, 0])),
    "a slice that starts before the voxels": (*LAYOUT, lambda x: x - torch.tensor([1, 0, 0])),
    "a slice of one row": (*LAYOUT, lambda x: x.clamp(max=torch.tensor([1 << 30, 1, 1 << 30]))),
    "a slice with negative sides": (*LAYOUT, lambda x: x * torch.tensor([1, -1, -1])),
    "a slice whose size overflows": (*LAYOUT, lambda x: x.index_fill(1, torch.arange(1, 3), 2**32)),
    "too few voxels": ("field", "volume.voxels", lambda x: x[:-1].clone()),
    "a huge volume": ("field", "volume.voxels", torch.zeros(1 << 36, 0)),
    "slices that are not finite": ("field", "volume.boxes", lambda x: x / 0),
    "no bands": (*LIMITS, torch.zeros(0, 2)),
    "a band behind the last knot": (*LIMITS, lambda x: x + torch.tensor([0, 1])),
    "a band before the first knot": (*LIMITS, lambda x: x - torch.tensor([1, 0])),
    "a band without its knot": (*LIMITS, lambda x: 0 * x),
    "bands that overlap": (*LIMITS, lambda x: torch.tensor([[0.0, k] for k in range(len(x))])),
    "limits between knots": (*LIMITS, lambda x: (x - torch.tensor([0.5, 0])).clamp(min=0)),
    "singular homographies": ("field", "bijection.planes.motion", lambda x: 0 * x),
    "empty planes": ("field", "bijection.planes.boxes", lambda x: 0 * x),
    "a good state with an unknown knot": ("good", "field", "occupancy", lambda x: x + 100),
    "a good state with slices after the voxels": ("good", *LAYOUT, lambda x: x + 1000),
    "settings of another conditioner": ("config", "model", "conditioner", "mlp"),
    "settings of another volume": ("config", "model", "volume", "hash"),
    "a tensor as the sampler state": ("sampler", torch.ones(1)),
    "errors with the wrong shape": ("sampler", "color", torch.ones(1) / 2),
    "errors of zero": ("sampler", "flow", lambda x: 0 * x),
    "errors that are not finite": ("sampler", "tracks", lambda x: x * torch.nan),
    "huge errors": ("sampler", "tracks", lambda x: 1e38 * x),
    "depths of other frames": ("sampler", "depth_maps", torch.ones(1)),
    "depths that are not finite": ("sampler", "depth_maps", lambda x: x / 0),
    "a short generator": ("sampler", "generator", torch.zeros(8, dtype=torch.uint8)),
    "a generator of ones": ("sampler", "generator", lambda x: torch.full_like(x, 255)),
    "a good state with other moments": ("good", *MOMENT, torch.zeros(1)),
}
PLAIN_MUTATIONS = {
    "a negative step": ("step", -1),
    "a fractional step": ("step", 1.5),
    "a huge step": ("step", 1 << 40),
    "a boolean step": ("step", True),
    "rollbacks as text": ("rollbacks", "0"),
    "huge halvings": ("halvings", 1 << 60),
    "a zero rate": ("rate", 0.0),
    "a rate that is not a number": ("rate", float("nan")),
    "a rate as a tensor": ("rate", torch.ones(1)),
    "history without a mean": ("history", [{"step": 1}]),
    "history of text": ("history", 0, "mean", "0.5"),
    "history of the wrong type": ("history", {}),
    "a good state of the wrong type": ("good", 3),
    "a good state with a negative step": ("good", "step", -1),
    "a metric that is not a number": ("history", 0, "outliers", float("nan")),
    "an infinite metric": ("history", 0, "mean", float("inf")),
    "a negative window": ("window", -2),
    "a window as a tensor": ("window", torch.ones(2)),
    "windows of fractional frames": ("windows", [[0.0, 6.0]]),
    "windows of the wrong type": ("windows", 3),
}


@pytest.fixture(scope="module")
def partial_checkpoint(small_store, tiny_config, tmp_path_factory):
    """A checkpoint after 3 of 6 steps, with a good state after 2."""
    path = tmp_path_factory.mktemp("halfway") / "checkpoint.safetensors"
    trainer = make_cpu_trainer(small_store, tiny_config, path, steps=6, evaluate_every=2)
    trainer.on_scalars = at_step(3, lambda: signal.raise_signal(signal.SIGTERM))
    with pytest.raises(Interrupted):
        trainer.run()
    return path


@pytest.mark.parametrize("mutation", MUTATIONS)
def test_a_crafted_checkpoint_is_rejected(
    small_store, tiny_config, tmp_path, partial_checkpoint, mutation
):
    *path, to = MUTATIONS[mutation]
    state = mutate_state(load_checkpoint(partial_checkpoint), *path, to=to)
    save_checkpoint(tmp_path / "c.safetensors", state)
    with pytest.raises(DamagedError, match=r"c\.safetensors is inconsistent"):
        make_cpu_trainer(
            small_store, tiny_config, tmp_path / "c.safetensors", steps=6, evaluate_every=2
        ).run()


@pytest.mark.parametrize("mutation", PLAIN_MUTATIONS)
def test_crafted_plain_values_are_rejected_on_loading(tmp_path, partial_checkpoint, mutation):
    *path, to = PLAIN_MUTATIONS[mutation]
    state = mutate_state(load_checkpoint(partial_checkpoint), *path, to=to)
    save_checkpoint(tmp_path / "c.safetensors", state)
    with pytest.raises(DamagedError, match=r"c\.safetensors"):
        load_checkpoint(tmp_path / "c.safetensors")


OUT_OF_BOUNDS_SCRIPT = """
import sys, torch
from omni.field.checkpoint import restore_optimizer
big = torch.nn.Parameter(torch.ones(1 << 22))
adam = torch.optim.Adam([big], fused=True)
state = {"step": torch.tensor(1.0), "exp_avg": torch.zeros(1), "exp_avg_sq": torch.zeros(1)}
if sys.argv[1] == "checked":
    restore_optimizer(adam, {"0": state})
else:
    adam.load_state_dict(adam.state_dict() | {"state": {0: state}})
big.grad = torch.ones_like(big)
adam.step()
"""


@pytest.mark.slow
def test_moments_with_the_wrong_shape_never_reach_the_optimizer():
    """Use a subprocess, because without the check Adam writes 16 MB out of bounds."""
    processes = {}
    for mode in ("checked", "unchecked"):
        command = [sys.executable, "-c", OUT_OF_BOUNDS_SCRIPT, mode]
        processes[mode] = subprocess.run(command, capture_output=True, text=True, timeout=100)
    assert "ValueError: optimizer state does not match its parameter" in processes["checked"].stderr
    assert processes["unchecked"].returncode < 0, "the unchecked state must crash"
