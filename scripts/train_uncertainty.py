"""Train the error model on synthetic clips, leaving the selection weights unchanged.

    python scripts/train_uncertainty.py --work runs/training

Builds the calibration clips, tracks their points with flow alone, and replaces the weights of
`ErrorModel` in the shipped file. A fifth of the clips are held out. After an interruption, the same
command reuses the finished clips.

Shapes: N positions, F features, D directions.
"""

import argparse
import math
import multiprocessing
from concurrent.futures import ProcessPoolExecutor
from functools import partial
from pathlib import Path

import numpy as np
import torch
from safetensors.torch import save
from torch import Tensor
from tqdm import tqdm
from training_clips import (
    CALIBRATION_CLIPS,
    Recipe,
    add_arguments,
    prepare_clip,
    read_truth,
)

from omni.config import load_config
from omni.correspondences.interface import FrameQueries
from omni.correspondences.selection.error_model import ErrorModel, compute_error_features
from omni.correspondences.selection.network import SELECTOR_WEIGHTS_PATH, SelectionNetwork
from omni.correspondences.tracker import FlowTracker
from omni.runtime.files import write_atomic
from omni.storage.store import Store

POSITIONS_PER_CLIP = 8000
"""Number of positions sampled from each clip, so that all clips have equal weight."""

NUM_STEPS = 8000
BATCH_SIZE = 512
LEARNING_RATE = 5e-3
WEIGHT_DECAY = 0.1
FEATURE_NOISE_SIGMA = 0.25
"""Noise added to the normalized features, which keeps the model from memorizing clips."""

MIN_ERROR_PX = 0.001
"""Lower clamp on the errors: half of the smallest sigma."""

GAUSSIAN_COVERAGE = {1: 0.68, 2: 0.95}
"""Probability mass of a Gaussian within one and two standard deviations."""

COVERAGE_WEIGHT = 8.0
"""Weight of the reward for errors within two standard deviations."""

ONE_SIGMA_PENALTY = 0.6
"""Relative penalty for errors within one standard deviation, which discourages wide ellipses."""

LOG_EDGE_WIDTH = 0.15
"""Width, in log space, of the sigmoids that make the coverage differentiable."""

DIRECTIONS = torch.tensor([[1, 0, 0.5**0.5, 0.5**0.5], [0, 1, 0.5**0.5, -(0.5**0.5)]])
"""(2, D) directions in which errors are scored: x, y and both diagonals."""


def main() -> None:
    """Retrain the error model of the shipped network and save the weights."""
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    add_arguments(parser)
    parser.add_argument(
        "-o",
        "--out",
        type=Path,
        default=SELECTOR_WEIGHTS_PATH,
        help="Output file (default: the shipped weights).",
    )
    options = parser.parse_args()
    network = SelectionNetwork.load(SELECTOR_WEIGHTS_PATH)
    calibrate(network, options)
    write_atomic(options.out, save(network.state_dict()))


def calibrate(network: SelectionNetwork, options: argparse.Namespace) -> None:
    """Replace a network's error model with a newly trained one and print its coverage."""
    # Use spawn, because the thread pools of torch do not survive a fork.
    with ProcessPoolExecutor(options.workers, multiprocessing.get_context("spawn")) as pool:
        results = pool.map(
            partial(collect_errors, network=network, options=options), CALIBRATION_CLIPS
        )
        clips = list(tqdm(results, desc="tracking errors", total=len(CALIBRATION_CLIPS)))
    features, errors = (torch.from_numpy(np.stack(array)) for array in zip(*clips, strict=True))
    held_out = torch.tensor([recipe.seed % 5 == 1 for recipe in CALIBRATION_CLIPS])
    torch.set_num_threads(1)
    training_data = (array[~held_out].flatten(0, 1) for array in (features, errors))
    network.error_model = train(*training_data, network.score.in_features)
    log_ratio = compute_log_ratio(network.error_model(features), errors)[..., :2]
    for name, ratios in (("trained on", log_ratio[~held_out]), ("held out", log_ratio[held_out])):
        coverage = (
            f"{(ratios < math.log(k)).float().mean():.1%} within {k} sigma"
            for k in GAUSSIAN_COVERAGE
        )
        print(f"{name}:", ", ".join(coverage))


def collect_errors(
    recipe: Recipe, network: SelectionNetwork, options: argparse.Namespace
) -> tuple[np.ndarray, np.ndarray]:
    """Track a clip and sample the features (N, F) and pixel errors (N, 2) of visible positions."""
    torch.set_num_threads(1)
    config = load_config("cpu", [*options.set, "threads=1", "flow.workers=1"])
    folder = prepare_clip(recipe, options.work, config)
    queries, truth, visible = read_truth(folder)
    store = Store.open(folder / "run")
    tracker = FlowTracker(store, config.tracking, network=network)
    starts = FrameQueries.from_points(
        queries.astype(np.float32), store.region, tracker.scene.flow_graph
    )
    tracks, times = tracker.track(starts), np.arange(store.num_frames)
    xy = tracker.fit_trajectories(starts, tracks).at(times)
    scored = visible & (times != starts.frames[:, None])
    features = compute_error_features(
        xy, tracks.xy, tracks.quality, starts.frames, store.frames
    ).numpy()
    errors = (xy - store.region.to_processing(truth)).astype(np.float32)
    index = np.random.default_rng(0).choice(scored.sum(), POSITIONS_PER_CLIP)
    return features[scored][index], errors[scored][index]


def train(features: Tensor, errors: Tensor, width: int, steps: int = NUM_STEPS) -> ErrorModel:
    """Train an error model on features (N, F) and errors (N, 2) in pixels."""
    torch.manual_seed(0)
    model = ErrorModel(width)
    optimizer = torch.optim.AdamW(model.parameters(), LEARNING_RATE, weight_decay=WEIGHT_DECAY)
    schedule = torch.optim.lr_scheduler.OneCycleLR(optimizer, LEARNING_RATE, total_steps=steps)
    with model[0].register_forward_hook(
        lambda _, __, out: out + FEATURE_NOISE_SIGMA * torch.randn_like(out)
    ):
        for _ in tqdm(range(steps), desc="steps"):
            index = torch.randint(len(features), (BATCH_SIZE,))
            optimizer.zero_grad()
            compute_loss(compute_log_ratio(model(features[index]), errors[index])).backward()
            optimizer.step()
            schedule.step()
    return model.eval().requires_grad_(False)


def compute_log_ratio(ellipses: Tensor, errors: Tensor) -> Tensor:
    """Compute log(|error| / sigma) in D directions, for ellipses (..., 3) and errors (..., 2)."""
    sigma, aspect, correlation = ellipses.unbind(-1)
    sigma_y = sigma * (2 / (1 + aspect**2)).sqrt()
    cross = correlation * aspect * sigma_y**2
    variance = torch.stack(
        [(aspect * sigma_y) ** 2, sigma_y**2, sigma**2 + cross, sigma**2 - cross], -1
    )
    return (errors @ DIRECTIONS).abs().clamp(min=MIN_ERROR_PX).log() - variance.log() / 2


def compute_loss(log_ratio: Tensor) -> Tensor:
    """Combine quantile regression (Koenker and Bassett, 1978) with a reward for coverage.

    Errors are heavy-tailed, so no sigma matches both Gaussian quantiles. The reward widens the
    ellipses where that brings the most errors within two standard deviations.
    """
    excess = {k: log_ratio - math.log(k) for k in GAUSSIAN_COVERAGE}
    quantiles = sum(
        torch.maximum(q * excess[k], (q - 1) * excess[k]) for k, q in GAUSSIAN_COVERAGE.items()
    )
    within_one, within_two = (torch.sigmoid(-array / LOG_EDGE_WIDTH) for array in excess.values())
    return (quantiles - COVERAGE_WEIGHT * (within_two - ONE_SIGMA_PENALTY * within_one)).mean()


if __name__ == "__main__":
    main()
