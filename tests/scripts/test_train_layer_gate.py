"""Training of the gate between the volume and optical flow."""

import runpy
import sys
from pathlib import Path

import pytest
from safetensors.torch import load_file

from omni.tracking.layer_gate import LayerGate

SCRIPTS = Path(__file__).resolve().parents[2] / "scripts"


@pytest.mark.slow
def test_saved_gate_has_a_lower_loss_than_an_untrained_one(tmp_path, monkeypatch):
    monkeypatch.syspath_prepend(str(SCRIPTS))
    from training_clips import Recipe

    recipe, out = Recipe("blocks", 6, 4, degraded=False), tmp_path / "gate.safetensors"
    monkeypatch.setattr("training_clips.LAYER_CLIPS", [recipe])
    options = ["--workers=1", "--steps=100", "--set=optim.steps=4"]
    monkeypatch.setattr(sys, "argv", ["", f"--work={tmp_path}", f"--out={out}", *options])
    script = runpy.run_path(str(SCRIPTS / "train_layer_gate.py"))
    script["main"]()
    examples, gate = script["collect_examples"](tmp_path / recipe.name), LayerGate()
    untrained = script["compute_loss"](gate, examples)
    gate.load_state_dict(load_file(out))
    assert script["compute_loss"](gate, examples) < 0.7 * untrained
