"""Train the gate between the tracks of the layered volume and those from optical flow.

    python scripts/train_layer_gate.py --work runs/layer_gate

The clips are generated, and no evaluation clip is used. The script writes the weights, and prints
the coefficients of the volume's own sigma, `omni.tracking.layer_predictor.SIGMA_COEFFICIENTS`.
"""

import argparse
from dataclasses import dataclass
from pathlib import Path

import numpy as np
import torch
from safetensors.torch import save_file
from torch import Tensor
from torch.nn.functional import binary_cross_entropy_with_logits as cross_entropy
from tqdm import trange
from training_clips import LAYER_CLIPS, add_arguments, make_clips, read_truth

from omni.core.records import ArrayRecord
from omni.geometry.coords import inside
from omni.pipeline.loading import load
from omni.tracking.layer_gate import (
    GATE_WEIGHTS_PATH,
    MAX_TRACK_ERROR,
    LayerGate,
    blend_positions,
    compute_gate_features,
)
from omni.tracking.uncertainty import CONFIDENCE_RADIUS_PX

CLIP_SETTINGS = ["objects.provider=none", "descriptors.provider=none"]
"""Neither network adds accuracy on these clips, and together they triple the time."""

SCORE_THRESHOLDS_PX = torch.tensor([0.25, 1, 2, 4, 8, 16])
"""Distances at which a position is scored: those of TAP-Vid, and one for subpixel accuracy."""

OCCLUDED_WEIGHT = 0.3
"""Weight of the position of an occluded point, relative to that of a visible one."""

ONE_SIGMA_QUANTILE = 0.683
BATCH_SIZE = 1024


@dataclass
class Examples(ArrayRecord):
    """M positions that the gate may take from the volume.

    Attributes:
        features: (M, F) input of the gate.
        volume_error: (M, 2) error of the volume in pixels.
        flow_error: (M, 2) error of the track from flow.
        fused_error: (M, 2) error of the position that is used if the volume is accepted.
        visible: (M,) true visibility.
        sigma_terms: (M, 4) terms in which the log of the volume's own sigma is linear.
    """

    features: Tensor
    volume_error: Tensor
    flow_error: Tensor
    fused_error: Tensor
    visible: Tensor
    sigma_terms: Tensor


def collect_examples(folder: Path) -> Examples:
    """Track the queries of a fitted training clip with flow and with the volume."""
    run, (queries, truth, visible) = load(folder / "run", "cpu"), read_truth(folder)
    layers, frames, times = (
        run.predictor.layers,
        queries[:, 0].astype(int),
        np.array(run.store.span),
    )
    assert layers is not None
    _, flow = run.without_fit().predictor.predict_trajectories(queries)
    volume, truth = layers.predict(queries, times), layers.region.to_processing(truth)
    gap = np.abs(times - frames[:, None])
    # Points that have left the frame teach that a track within it can be invisible.
    relevant = inside(truth, layers.size) | inside(volume.xy, layers.size) | (gap < 8)
    usable = (volume.error < MAX_TRACK_ERROR) & relevant & np.isfinite(truth).all(-1)
    terms = (
        np.ones_like(gap),
        np.log(volume.error + 1e-3),
        np.log(gap.clip(1)),
        1 - volume.visibility,
    )
    features = compute_gate_features(flow, volume, frames, layers).numpy()
    errors = np.stack([volume.xy, flow.xy, blend_positions(flow, volume, scale=1.0)]) - truth
    arrays = features, *errors, visible, np.dstack(terms)
    return Examples(*(torch.from_numpy(values[usable]).float() for values in arrays))


def compute_loss(gate: LayerGate, batch: Examples) -> Tensor:
    """Compute the loss of the choice, weighted by what is at stake, and of the three ratings."""
    output = gate(batch.features)
    volume_score, flow_score = (
        (1 / (1 + (error.norm(dim=1, keepdim=True) / SCORE_THRESHOLDS_PX) ** 4)).mean(1)
        for error in (batch.volume_error, batch.flow_error)
    )
    importance = batch.visible.clamp(min=OCCLUDED_WEIGHT)
    stake = importance * (volume_score - flow_score).abs()
    choice = cross_entropy(output.preference, (volume_score > flow_score).float(), stake)
    error = batch.fused_error
    correct = batch.visible * (error.norm(dim=1) < CONFIDENCE_RADIUS_PX)
    # The pinball loss makes sigma a quantile, which the heavy tails of the errors do not inflate.
    excess = (error.abs() + 1e-3).log() - output.log_sigma[:, None]
    pinball = (excess * (ONE_SIGMA_QUANTILE - (excess < 0).float())).mean(1)
    ratings = cross_entropy(output.visibility, batch.visible) + (importance * pinball).mean()
    return (
        choice / stake.mean().clamp(min=1e-3) + ratings + cross_entropy(output.confidence, correct)
    )


def train_gate(examples: Examples, steps: int) -> LayerGate:
    """Train a gate deterministically."""
    torch.manual_seed(0)
    gate, rng = LayerGate(), np.random.default_rng(0)
    optimizer = torch.optim.AdamW(gate.parameters(), weight_decay=0.3, fused=True)
    schedule = torch.optim.lr_scheduler.OneCycleLR(optimizer, 5e-3, total_steps=steps)
    for _ in trange(steps, desc="training", disable=None):
        batch = examples.subset(rng.integers(len(examples.visible), size=BATCH_SIZE))
        compute_loss(gate, batch).backward()
        optimizer.step()
        optimizer.zero_grad()
        schedule.step()
    return gate.eval()


def fit_sigma_coefficients(examples: Examples) -> list[float]:
    """Regress the volume's log error, and scale the result to cover 68% of the errors."""
    error = examples.volume_error.abs().numpy()
    moved = error.max(1) > 1e-3  # not the queries themselves
    terms, error = examples.sigma_terms.numpy()[moved], error[moved]
    exponents = np.linalg.lstsq(terms, np.log(error.mean(1)))[0][1:]
    factor = np.quantile(error / np.exp(terms[:, 1:] @ exponents)[:, None], ONE_SIGMA_QUANTILE)
    return [round(float(value), 2) for value in (factor, *exponents)]


def main() -> None:
    """Build the clips, train the gate and save it."""
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    add_arguments(parser)
    parser.set_defaults(work=Path("runs/layer_gate"), set=CLIP_SETTINGS)
    parser.add_argument("--steps", type=int, default=2000, help="Number of training steps.")
    parser.add_argument("-o", "--out", type=Path, default=GATE_WEIGHTS_PATH, help="File to write.")
    options = parser.parse_args()
    examples = Examples.concatenate(
        list(map(collect_examples, make_clips(LAYER_CLIPS, options, "cpu")))
    )
    save_file(train_gate(examples, options.steps).state_dict(), options.out)
    print(f"wrote {options.out}; SIGMA_COEFFICIENTS = {tuple(fit_sigma_coefficients(examples))}")


if __name__ == "__main__":
    main()
