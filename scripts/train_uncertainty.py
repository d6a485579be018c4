"""Learn the errors of finished tracks on generated clips, and leave their selection as it is.

    python scripts/train_uncertainty.py --work runs/training

Makes the clips of `training_clips.CALIBRATION`, tracks their points by flow alone, and replaces the
weights of `omni.tracking.uncertainty.ErrorModel` in the shipped file. May be stopped at any moment;
the same command keeps the finished clips. A fifth of them is held out.

Letters: n positions, F features, D directions.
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
from training_clips import CALIBRATION, POINTS, Recipe, add_arguments, prepare, read_truth

from omni.config import load_config
from omni.runtime.files import write_atomic
from omni.storage.store import Store
from omni.tracking.predictor import TrackPredictor
from omni.tracking.selection.network import SELECTOR_WEIGHTS_PATH, SelectionNetwork
from omni.tracking.uncertainty import ErrorModel, compute_error_features

POSITIONS = 8000
"""that are drawn from each clip, so that all have the same weight"""
STEPS, BATCH, RATE, DECAY = 8000, 512, 5e-3, 0.1
NOISE = 0.25
"""standard deviations that are added to each feature, or the network would recognise the clip"""
SMALLEST_ERROR = 0.001
"""pixels at which errors are clamped, half of the least sigma"""
SHARES = {1: 0.68, 2: 0.95}
"""of a Gaussian within so many standard deviations"""
COVERAGE, PRICE, SOFTNESS = 8.0, 0.6, 0.15
"""weight of the share within two standard deviations, what that within one costs beside it, and the
width of their edges in logarithms"""
DIRECTIONS = torch.tensor([[1, 0, 0.5**0.5, 0.5**0.5], [0, 1, 0.5**0.5, -(0.5**0.5)]])
"""(2, D) in which errors are scored: x, y and both diagonals, which determine an ellipse"""


def main() -> None:
    """Make the clips, track, train, write."""
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    add_arguments(parser)
    parser.add_argument(
        "-o", "--out", type=Path, default=SELECTOR_WEIGHTS_PATH, help="default: the shipped file"
    )
    options = parser.parse_args()
    network = SelectionNetwork.load(SELECTOR_WEIGHTS_PATH)
    calibrate(network, options)
    write_atomic(options.out, save(network.state_dict()))


def calibrate(network: SelectionNetwork, options: argparse.Namespace) -> None:
    """Give a network new `errors`, and print how well they hold."""
    # Not forked: threads of torch do not survive it.
    with ProcessPoolExecutor(options.workers, multiprocessing.get_context("spawn")) as pool:
        found = pool.map(partial(examples, network=network, options=options), CALIBRATION)
        clips = list(tqdm(found, desc="errors of tracks", total=len(CALIBRATION)))
    values, errors = (torch.from_numpy(np.stack(each)) for each in zip(*clips, strict=True))
    held_out = torch.tensor([recipe.seed % 5 == 1 for recipe in CALIBRATION])
    torch.set_num_threads(1)
    trained = (each[~held_out].flatten(0, 1) for each in (values, errors))
    network.error_model = train(*trained, network.score.in_features)
    excess = excess_of(network.error_model(values), errors)[..., :2]
    for name, some in (("trained on", excess[~held_out]), ("held out", excess[held_out])):
        shares = (f"{(some < math.log(k)).float().mean():.1%} within {k} sigma" for k in SHARES)
        print(f"{name}:", ", ".join(shares))


def examples(
    recipe: Recipe, network: SelectionNetwork, options: argparse.Namespace
) -> tuple[np.ndarray, np.ndarray]:
    """Features (n, F) of visible positions of a clip, and their errors (n, 2) in pixels."""
    torch.set_num_threads(1)
    config = load_config("cpu", [*options.set, "threads=1", "flow.workers=1"])
    folder = prepare(recipe, options.work, config)
    queries, truth, visible = (each[:POINTS] for each in read_truth(folder))
    predictor = TrackPredictor(Store.open(folder / "run"), None, config.output.chunk)
    predictor.network = network
    path, selected = predictor.predict_trajectories(queries)
    times, frames = np.arange(predictor.num_frames), np.rint(queries[:, 0]).astype(int)
    xy, scored = path.at(times), visible & (times != frames[:, None])
    values = compute_error_features(xy, selected.xy, selected.quality, frames, predictor.frames).numpy()
    errors = (xy - predictor.region.to_processing(truth)).astype(np.float32)
    drawn = np.random.default_rng(0).choice(scored.sum(), POSITIONS)
    return values[scored][drawn], errors[scored][drawn]


def train(values: Tensor, errors: Tensor, width: int, steps: int = STEPS) -> ErrorModel:
    """A model of errors (n, 2) in pixels, from their features (n, F)."""
    torch.manual_seed(0)
    model = ErrorModel(width)
    optimizer = torch.optim.AdamW(model.parameters(), RATE, weight_decay=DECAY)
    schedule = torch.optim.lr_scheduler.OneCycleLR(optimizer, RATE, total_steps=steps)
    with model[0].register_forward_hook(lambda _, __, out: out + NOISE * torch.randn_like(out)):
        for _ in tqdm(range(steps), desc="steps"):
            drawn = torch.randint(len(values), (BATCH,))
            optimizer.zero_grad()
            loss_of(excess_of(model(values[drawn]), errors[drawn])).backward()
            optimizer.step()
            schedule.step()
    return model.eval().requires_grad_(False)


def excess_of(ellipses: Tensor, errors: Tensor) -> Tensor:
    """Logarithms (..., D) of errors (..., 2) over the standard deviations of ellipses (..., 3)."""
    sigma, aspect, correlation = ellipses.unbind(-1)
    y = sigma * (2 / (1 + aspect**2)).sqrt()
    both = correlation * aspect * y**2
    variance = torch.stack([(aspect * y) ** 2, y**2, sigma**2 + both, sigma**2 - both], -1)
    return (errors @ DIRECTIONS).abs().clamp(min=SMALLEST_ERROR).log() - variance.log() / 2


def loss_of(excess: Tensor) -> Tensor:
    """Quantile regression of both SHARES (Koenker and Bassett, 1978), and a reward for coverage.

    Errors have heavier tails than a Gaussian, so that no sigma has both shares. The reward spends
    the width where it brings most of them within two standard deviations.
    """
    over = {times: excess - math.log(times) for times in SHARES}
    quantiles = sum(torch.maximum(q * over[k], (q - 1) * over[k]) for k, q in SHARES.items())
    one, two = (torch.sigmoid(-each / SOFTNESS) for each in over.values())
    return (quantiles - COVERAGE * (two - PRICE * one)).mean()


if __name__ == "__main__":
    main()
