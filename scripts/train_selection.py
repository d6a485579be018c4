"""Train the candidate selection network on synthetic clips with exact ground truth.

    python scripts/train_selection.py --work runs/training

Builds the clips (`training_clips.py`), trains the network, reports scores on held-out clips, trains
the error model (`train_uncertainty.py`) and writes
`omni/correspondences/selection/network.safetensors`. No evaluation clip is used. After an
interruption, the same command resumes.

`--start` fine-tunes existing weights on a quarter of the DIS clips. About two fifths of the
training clips then have RAFT flow.

Shapes: N points, T frames, K candidates, F features.
"""

import argparse
import multiprocessing
from collections.abc import Sequence
from concurrent.futures import ProcessPoolExecutor
from dataclasses import dataclass
from pathlib import Path

import numpy as np
import torch
import torch.nn.functional as F
from safetensors.torch import load_file, save
from torch import Tensor
from torch.optim.swa_utils import AveragedModel
from tqdm import tqdm
from train_uncertainty import calibrate
from training_clips import (
    DIS_CLIPS,
    HELD_OUT_CLIPS,
    RAFT_CLIPS,
    add_arguments,
    make_clips,
    read_truth,
)

from omni.correspondences.interface import FrameQueries
from omni.correspondences.scene.analysis import SceneAnalysis
from omni.correspondences.selection.network import SELECTOR_WEIGHTS_PATH, SelectionNetwork
from omni.correspondences.selection.selector import generate_candidates
from omni.evaluation.metrics import THRESHOLDS_PX
from omni.geometry.coords import rescale
from omni.geometry.records import ArrayRecord
from omni.pipeline.loading import open_preprocessed
from omni.runtime.files import write_atomic

HIDDEN_WIDTH = 48
BATCH_POSITIONS = 16 * 36
"""Points times frames per step. Each point comes from an independently sampled clip."""

LEARNING_RATE = 1e-3
WEIGHT_DECAY = 1e-4
FEATURE_DROPOUT = 0.15
"""Probability of replacing a feature by its mean, per point and step. No single feature is equally
reliable on synthetic and real video."""

CANDIDATE_DROPOUT = 0.25
"""Probability of removing a candidate, applied to half of the points."""

CONFIDENCE_RADIUS_PX = 6.0
"""Error below which a visible position is a positive example for the confidence."""

QUANTILES = ((0.72, 1, 0.5), (0.94, 2, 1.0))
"""(quantile, multiple of sigma, loss weight) of each quantile loss. The quantiles differ from the
Gaussian 0.68 and 0.95 because tracking errors are heavy-tailed."""

MIN_ERROR_PX = 0.02
"""Lower clamp on the errors in the sigma loss."""

MAX_ERROR_PX = 200.0
"""Upper clamp on the errors in the sigma loss."""

UTILITY_THRESHOLDS_PX = (*THRESHOLDS_PX, 32)
"""The TAP-Vid thresholds plus a larger one, so that the error of lost points matters too."""

OCCLUDED_WEIGHT = 0.2
"""Weight of occluded positions in the regret loss."""

CHECKPOINT_INTERVAL_STEPS = 1000
"""Steps between checkpoints."""


@dataclass
class Example(ArrayRecord):
    """Training data of N points with equal numbers of frames and candidates.

    Attributes:
        features: (N, T, K, F) candidate features, stored in half precision.
        valid: (N, K) mask of the candidates that exist.
        error: (N, T, K, 2) error of each candidate, in pixels at a 256 px short side.
        visible: (N, T) ground-truth visibility.
        frames: (N,) query frames.
        weights: (N, T) frame weights.
    """

    features: Tensor
    valid: Tensor
    error: Tensor
    visible: Tensor
    frames: Tensor
    weights: Tensor


def main() -> None:
    """Build the clips, train the network and save its weights."""
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    add_arguments(parser)
    parser.add_argument(
        "--start", type=Path, help="Weights to fine-tune (default: train from scratch)."
    )
    parser.add_argument(
        "--steps",
        type=int,
        default=16000,
        help="Training steps.",
    )
    parser.add_argument(
        "-o",
        "--out",
        type=Path,
        default=SELECTOR_WEIGHTS_PATH,
        help="Output file (default: the shipped weights).",
    )
    options = parser.parse_args()
    dis_clips, num_held_out = DIS_CLIPS[::4] if options.start else DIS_CLIPS, len(HELD_OUT_CLIPS)
    folders = make_clips([*HELD_OUT_CLIPS, *dis_clips, *RAFT_CLIPS], options)
    # The operations are too small to benefit from multithreading.
    torch.set_num_threads(1)
    clips = load_examples(folders, options.workers)
    start = load_file(options.start) if options.start else None
    network = train(
        clips[num_held_out:], options.steps, start, checkpoint=options.work / "selection.pt"
    )
    models = {"before": SelectionNetwork.load(options.start)} if options.start else {}
    for flow in dict.fromkeys(recipe.flow for recipe in HELD_OUT_CLIPS):
        examples = [clips[k] for k, recipe in enumerate(HELD_OUT_CLIPS) if recipe.flow == flow]
        for when, model in (models | {"after": network}).items():
            print(f"held out, {flow}, {when}:", evaluate_network(model, examples))
    calibrate(network, options)
    write_atomic(options.out, save(network.state_dict()))


def load_examples(folders: Sequence[Path], workers: int) -> list[Example]:
    """Compute the examples of all clips in parallel, and load them."""
    # Use spawn, because the thread pools of torch do not survive a fork.
    with ProcessPoolExecutor(workers, multiprocessing.get_context("spawn")) as pool:
        paths = list(tqdm(pool.map(write_example, folders), desc="candidates", total=len(folders)))
    return [Example(**torch.load(path, weights_only=True, mmap=True)) for path in paths]


def write_example(folder: Path) -> Path:
    """Cache a clip's example, and return the file's path."""
    path = folder / "example.pt"
    if not path.is_file():
        torch.set_num_threads(1)
        run = open_preprocessed(folder / "run")
        scene = SceneAnalysis(run.store, run.config.tracking.reconstruction)
        example = make_example(scene, *read_truth(folder))
        torch.save(vars(example), path.with_suffix(".partial"))
        path.with_suffix(".partial").replace(path)
    return path


def make_example(
    scene: SceneAnalysis, queries: np.ndarray, truth: np.ndarray, visible: np.ndarray
) -> Example:
    """Compute the candidates of queries (N, 3) and their errors against `truth` (N, T, 2)."""
    parts, done = [], 0
    truth = rescale(truth, scene.store.video_size, scene.store.size)
    starts = FrameQueries.from_points(
        queries.astype(np.float32), scene.store.region, scene.flow_graph
    )
    for candidates, features in generate_candidates(scene, starts):
        part = slice(done, done := done + len(features))
        # Behind the camera a point has no position; it is occluded, so any value will do.
        target = np.where(np.isfinite(truth[part]), truth[part], candidates.xy[:, :, 0])
        error = ((candidates.xy - target[:, :, None]) / candidates.scale).astype(np.float32)
        arrays = candidates.valid, error, visible[part], candidates.frames, candidates.weights
        parts.append(Example(features.half(), *map(torch.from_numpy, arrays)))
    return Example.concatenate(parts)


def train(
    clips: list[Example],
    steps: int,
    start: dict[str, Tensor] | None = None,
    seed: int = 0,
    checkpoint: Path | None = None,
) -> SelectionNetwork:
    """Train a selection network, sampling all clips with equal probability.

    The learning rate is constant after a warm-up. The result averages the weights over the second
    half of training (stochastic weight averaging, Izmailov et al., UAI 2018).

    Args:
        clips: Training examples.
        steps: Number of optimizer steps.
        start: Initial weights. Defaults to random initialization.
        seed: Random seed for initialization and sampling.
        checkpoint: File to resume from and save to. None disables checkpoints.
    """
    torch.manual_seed(seed)
    network = SelectionNetwork(clips[0].features.shape[-1], HIDDEN_WIDTH)
    if start:
        network.load_state_dict(start)
    else:
        sample = torch.cat([clip.features[::7, ::5].float().flatten(0, 2) for clip in clips])
        network.mean.copy_(sample.mean(0))
        network.std.copy_(sample.std(0).clamp(min=0.1))
    optimizer = torch.optim.AdamW(network.parameters(), LEARNING_RATE, weight_decay=WEIGHT_DECAY)
    schedule = torch.optim.lr_scheduler.LinearLR(optimizer, 0.01, total_iters=max(1, steps // 50))
    averaged, done = AveragedModel(network), 0
    parts = {"network": network, "averaged": averaged, "optimizer": optimizer, "rate": schedule}
    if checkpoint is not None and checkpoint.is_file():
        state = torch.load(checkpoint, weights_only=True)
        done = state["step"]
        for name, part in parts.items():
            part.load_state_dict(state[name])
    bar = tqdm(range(done, steps), desc="steps", initial=done, total=steps)
    for step in bar:
        # Seed each step separately, so that resumed training gives identical results.
        rng = np.random.default_rng((seed, step))
        torch.manual_seed(seed + step)
        losses = compute_losses(network, sample_batch(clips, rng, network.mean))
        optimizer.zero_grad()
        sum(losses.values()).backward()
        torch.nn.utils.clip_grad_norm_(network.parameters(), 1.0)
        optimizer.step()
        schedule.step()
        if step >= steps // 2:
            averaged.update_parameters(network)
        if step % 100 == 0:
            bar.set_postfix({name: f"{value.item():.3f}" for name, value in losses.items()})
        if checkpoint is not None and (step + 1) % CHECKPOINT_INTERVAL_STEPS == 0:
            state = {name: part.state_dict() for name, part in parts.items()}
            unfinished = checkpoint.with_suffix(".partial")
            torch.save(state | {"step": step + 1}, unfinished)
            unfinished.replace(checkpoint)
    return averaged.module.eval()


def sample_batch(clips: list[Example], rng: np.random.Generator, mean: Tensor) -> Example:
    """Sample points from clips of one shape, with feature and candidate dropout."""
    shape = clips[rng.integers(len(clips))].features.shape[1:]
    compatible = [clip for clip in clips if clip.features.shape[1:] == shape]
    points = []
    for index in rng.integers(len(compatible), size=max(1, BATCH_POSITIONS // shape[0])):
        point = rng.integers(len(compatible[index].visible))
        example = compatible[index].subset(slice(point, point + 1))
        kept = torch.rand(len(mean)) >= FEATURE_DROPOUT
        example.features = torch.where(kept, example.features.float(), mean)
        example.valid = example.valid & (
            torch.rand(shape[1]) >= CANDIDATE_DROPOUT * rng.integers(2)
        )
        example.valid[:, 0] = True
        points.append(example)
    return Example.concatenate(points)


def compute_losses(network: SelectionNetwork, clip: Example) -> dict[str, Tensor]:
    """Compute the weighted losses of the scores, confidence, visibility and sigma.

    The scores minimize regret: the best candidate's utility minus the expected utility. Utility is
    used instead of distance, whose heavy tail would dominate.
    """
    # The network uses only position differences, in which the ground truth cancels.
    score, predicted = network(clip.features, clip.valid, clip.error, clip.frames, clip.weights)
    rows = torch.arange(clip.visible.shape[1]) != clip.frames[:, None]
    score, predicted, error = score[rows], predicted[rows], clip.error[rows]
    visible, distance = clip.visible[rows].float(), error.norm(dim=-1)
    utility = compute_utility(distance) * clip.valid[:, None].expand(clip.error.shape[:3])[rows]
    regret = utility.amax(-1) - (score.softmax(-1) * utility).sum(-1)
    best = score.argmax(-1, keepdim=True)
    correct = (distance.gather(1, best)[:, 0] < CONFIDENCE_RADIUS_PX) * visible
    selected = error.take_along_dim(best[..., None], 1)[:, 0]
    log_error = selected.abs().clamp(MIN_ERROR_PX, MAX_ERROR_PX).log()
    quantile = 0.0
    for level, multiple, weight in QUANTILES:
        excess = log_error - predicted[:, 2:] - np.log(multiple)
        quantile = quantile + weight * torch.maximum(level * excess, (level - 1) * excess).mean(-1)
    weight = OCCLUDED_WEIGHT + (1 - OCCLUDED_WEIGHT) * visible
    return {
        "regret": 3 * (regret * weight).sum() / weight.sum(),
        "confidence": F.binary_cross_entropy_with_logits(predicted[:, 0], correct),
        "visible": 0.3 * F.binary_cross_entropy_with_logits(predicted[:, 1], visible),
        "sigma": 0.1 * (quantile * visible).sum() / visible.sum(),
    }


def compute_utility(distance: Tensor) -> Tensor:
    """Compute the fraction of `UTILITY_THRESHOLDS_PX` that a distance is below."""
    return (distance[..., None] < torch.tensor(UTILITY_THRESHOLDS_PX)).float().mean(-1)


@torch.no_grad()
def evaluate_network(network: SelectionNetwork, clips: Sequence[Example]) -> dict[str, float]:
    """Return the mean utility of the selected and best visible candidates, and the mean losses."""
    means = []
    for clip in clips:
        parts = [clip.subset(slice(n, n + 16)) for n in range(0, len(clip.visible), 16)]
        rows = []
        for part in parts:
            part.features = part.features.float()
            losses = compute_losses(network, part)
            scores, _ = network(part.features, part.valid, part.error, part.frames, part.weights)
            utility = compute_utility(part.error.norm(dim=-1)) * part.valid[:, None]
            chosen = utility.take_along_dim(scores.argmax(-1, keepdim=True), -1)[..., 0]
            rows.append([chosen[part.visible].mean(), utility.amax(-1)[part.visible].mean()])
            rows[-1] += [losses[name] for name in ("confidence", "visible", "sigma")]
        means.append(np.mean(rows, axis=0))
    names = ("selected", "best", "confidence", "visible", "sigma")
    return dict(zip(names, np.mean(means, axis=0, dtype=float).round(4).tolist(), strict=True))


if __name__ == "__main__":
    main()
