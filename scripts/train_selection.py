"""Train the candidate selection network on generated clips with exact ground truth.

    python scripts/train_selection.py --work runs/training

Makes the clips first (`scripts/training_clips.py`), then writes the weights that
`omni.tracking.selection` loads, `omni/tracking/selection/network.safetensors`. May be stopped at
any moment; the same command continues. Each clip gives examples of every way in which the network
is asked: after a fit, by flow alone, and for all pixels of a frame, from anchors that the network
has selected itself. Clips that nothing is trained on show what it is worth. The evaluation clips
are not used. At last the errors of its tracks are learned (`scripts/train_uncertainty.py`).

With `--start` it goes on from trained weights, and needs only a quarter of the clips with the flow
of DIS. A third of all then have `mixed-gmflow` flow, and a fifth that of GMFlow alone.

Letters: N points, T frames, K candidates, F features.
"""

import argparse
import multiprocessing
from collections.abc import Callable, Sequence
from concurrent.futures import ProcessPoolExecutor
from dataclasses import dataclass
from functools import partial
from pathlib import Path

import numpy as np
import torch
import torch.nn.functional as F
from safetensors.torch import load_file, save, save_file
from torch import Tensor
from torch.optim.swa_utils import AveragedModel
from tqdm import tqdm
from train_uncertainty import calibrate
from training_clips import (
    CLASSICAL,
    HELD_OUT,
    LEARNED,
    POINTS,
    add_arguments,
    make_clips,
    read_truth,
)

from omni.core.records import ArrayRecord
from omni.evaluation.metrics import THRESHOLDS_PX
from omni.geometry.coords import rescale
from omni.pipeline.loading import load
from omni.runtime.files import write_atomic
from omni.tracking.anchors import Anchors
from omni.tracking.predictor import TrackPredictor
from omni.tracking.selection.network import SELECTOR_WEIGHTS_PATH, SelectionNetwork
from omni.tracking.selection.nodes import make_node_grid

WIDTH = 48
ROWS = 16 * 36
"""points times frames of a step; each point is of a clip drawn for it"""
RATE, DECAY = 1e-3, 1e-4
DROPPED = 0.15
"""share of the features that are replaced by their mean, drawn for each point and step: no single
feature is equally reliable on real clips and on generated ones"""
ABSENT = 0.25
"""share of the candidates that are missing, likewise"""
WITHIN = 6.0
"""pixels within which a visible point counts as trusted"""
QUANTILES = ((0.72, 1, 0.5), (0.94, 2, 1.0))
"""share of errors that lie within a multiple of sigma, that multiple, and the weight of the
quantile: errors have heavier tails than a Gaussian, whose shares would be 0.68 and 0.95"""
SMALLEST_ERROR, LARGEST_ERROR = 0.02, 200.0
"""pixels at which errors are clamped for sigma"""
DISTANCES_TRAINED = (*THRESHOLDS_PX, 32)
"""pixels; TAP-Vid's, and one more, for it matters how far off a lost point is"""
HIDDEN = 0.2
"""weight of positions where the point is hidden"""
SAVED = 1000
"""steps between checkpoints"""


@dataclass
class Example(ArrayRecord):
    """N points of one clip, or of several, whose shapes are equal.

    Attributes:
        values: (N, T, K, F) features, half precision where stored.
        valid: (N, K) bool.
        error: (N, T, K, 2) error of each candidate, pixels at a short side of 256.
        visible: (N, T) bool.
        frames: (N,) query frames.
        weights: (N, T) of the frames.
    """

    values: Tensor
    valid: Tensor
    error: Tensor
    visible: Tensor
    frames: Tensor
    weights: Tensor


def main() -> None:
    """Make the clips, gather candidates, train, write."""
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    add_arguments(parser)
    parser.add_argument("--start", type=Path, help="weights to go on from; default: new ones")
    parser.add_argument("--steps", type=int, default=12000, help="new weights get a third more")
    parser.add_argument(
        "-o", "--out", type=Path, default=SELECTOR_WEIGHTS_PATH, help="default: the shipped file"
    )
    options = parser.parse_args()
    classical, held_out = CLASSICAL[::4] if options.start else CLASSICAL, len(HELD_OUT)
    folders = make_clips([*HELD_OUT, *classical, *LEARNED], options)
    # Its operations are so small that threads spend their time waiting for each other.
    torch.set_num_threads(1)
    clips = gather(points_of, folders, options.workers)
    first = options.start or options.work / "selection_of_points.safetensors"
    if not (options.start or first.is_file()):
        checkpoint = options.work / "points.pt"
        network = train(every(clips[held_out:]), options.steps // 3, checkpoint=checkpoint)
        save_file(network.state_dict(), first)
    pixels = gather(partial(pixels_of, weights=first), folders, options.workers)
    clips = [of_points | of_pixels for of_points, of_pixels in zip(clips, pixels, strict=True)]
    checkpoint, start = options.work / "selection.pt", load_file(first)
    network = train(every(clips[held_out:]), options.steps, start, checkpoint=checkpoint)
    for flow in dict.fromkeys(recipe.flow for recipe in HELD_OUT):
        examples = every([clips[k] for k, recipe in enumerate(HELD_OUT) if recipe.flow == flow])
        for when, each in (("before", SelectionNetwork.load(first)), ("after", network)):
            print(f"held out, {flow}, {when}:", score(each, examples))
    calibrate(network, options)
    write_atomic(options.out, save(network.state_dict()))


def every(clips: Sequence[dict[str, Example]]) -> list[Example]:
    """The examples of all clips."""
    return [example for clip in clips for example in clip.values()]


def gather(
    examples: Callable[[Path], Path], folders: Sequence[Path], workers: int
) -> list[dict[str, Example]]:
    """Examples of all clips, by name: those of the files that `examples` writes."""
    # Not forked: threads of torch do not survive it.
    with ProcessPoolExecutor(workers, multiprocessing.get_context("spawn")) as pool:
        paths = list(tqdm(pool.map(examples, folders), desc="candidates", total=len(folders)))
    files = (torch.load(path, weights_only=True, mmap=True) for path in paths)
    return [{name: Example(**values) for name, values in file.items()} for file in files]


def keep(path: Path, examples: dict[str, Example]) -> Path:
    """Write examples to a file that is there when it is complete."""
    unfinished = path.with_suffix(".partial")
    torch.save({name: vars(example) for name, example in examples.items()}, unfinished)
    return unfinished.replace(path)


def points_of(folder: Path) -> Path:
    """Examples of the points of a clip: after a fit, and by flow alone."""
    path = folder / "points.pt"
    if path.is_file():
        return path
    torch.set_num_threads(1)
    run, truth = load(folder / "run", "cpu"), read_truth(folder)
    predictor, store, apart = run.predictor, run.store, slice(0, POINTS)
    examples = dict[str, Example]()
    if predictor.field is not None:
        examples["fitted"] = gathered(predictor, *(values[apart] for values in truth))
    by_flow = TrackPredictor(store, None, predictor.chunk)
    examples["flow"] = gathered(by_flow, *(values[apart] for values in truth))
    return keep(path, examples)


def pixels_of(folder: Path, weights: Path) -> Path:
    """Examples of pixels of one frame, from its anchors, which a network has selected."""
    path = folder / "pixels.pt"
    if path.is_file():
        return path
    torch.set_num_threads(1)
    run = load(folder / "run", "cpu")
    truth = read_truth(folder)
    predictor, frame = run.predictor, int(truth[0][-1, 0])
    queries, tracks, visible = (values[truth[0][:, 0] == frame] for values in truth)
    predictor.network = SelectionNetwork.load(weights)
    grid = make_node_grid(predictor.size)[0].reshape(-1, 2)
    places = predictor.region.make_queries(frame, grid)
    dense = TrackPredictor(
        run.store, None, predictor.chunk, None, Anchors(frame, predictor.select(places))
    )
    return keep(path, {"pixels": gathered(dense, queries, tracks, visible)})


def gathered(
    predictor: TrackPredictor, queries: np.ndarray, truth: np.ndarray, visible: np.ndarray
) -> Example:
    """Candidates of queries (N, 3) t y x of a clip and their errors; truth (N, T, 2)."""
    parts, done = [], 0
    truth = rescale(truth, predictor.video_size, predictor.size)
    for candidates, values in predictor.candidates(queries):
        part = slice(done, done := done + len(values))
        # Behind the camera a point has no position; it is occluded, so any value will do.
        target = np.where(np.isfinite(truth[part]), truth[part], candidates.xy[:, :, 0])
        error = ((candidates.xy - target[:, :, None]) / candidates.scale).astype(np.float32)
        arrays = candidates.valid, error, visible[part], candidates.frames, candidates.weights
        parts.append(Example(values.half(), *map(torch.from_numpy, arrays)))
    return Example.concatenate(parts)


def train(
    clips: list[Example],
    steps: int,
    start: dict[str, Tensor] | None = None,
    seed: int = 0,
    checkpoint: Path | None = None,
) -> SelectionNetwork:
    """Fit a network to all clips, which have equal weight.

    The learning rate is constant after a warm-up, and the result is the mean of the weights of the
    second half of the steps: it generalises better than the last ones ("Averaging Weights Leads to
    Wider Optima and Better Generalization", Izmailov et al., UAI 2018).

    Args:
        clips: to learn from.
        steps: of the optimizer.
        start: weights of an earlier training, None for new ones.
        seed: of weights and draws.
        checkpoint: file to continue from and to save to, None without.
    """
    torch.manual_seed(seed)
    network = SelectionNetwork(clips[0].values.shape[-1], WIDTH)
    if start:
        network.load_state_dict(start)
    else:
        some = torch.cat([clip.values[::7, ::5].float().flatten(0, 2) for clip in clips])
        network.mean.copy_(some.mean(0))
        network.std.copy_(some.std(0).clamp(min=0.1))
    optimizer = torch.optim.AdamW(network.parameters(), RATE, weight_decay=DECAY)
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
        # Draws depend on the step alone, so that a continued training is the same.
        random = np.random.default_rng((seed, step))
        torch.manual_seed(seed + step)
        losses = losses_of(network, batch_of(clips, random, network.mean))
        optimizer.zero_grad()
        sum(losses.values()).backward()
        torch.nn.utils.clip_grad_norm_(network.parameters(), 1.0)
        optimizer.step()
        schedule.step()
        if step >= steps // 2:
            averaged.update_parameters(network)
        if step % 100 == 0:
            bar.set_postfix({name: f"{value.item():.3f}" for name, value in losses.items()})
        if checkpoint is not None and (step + 1) % SAVED == 0:
            state = {name: part.state_dict() for name, part in parts.items()}
            partial = checkpoint.with_suffix(".partial")
            torch.save(state | {"step": step + 1}, partial)
            partial.replace(checkpoint)
    return averaged.module.eval()


def batch_of(clips: list[Example], random: np.random.Generator, mean: Tensor) -> Example:
    """Points of clips of the same shapes; some of their features are replaced by their mean, and
    some of their candidates are absent.
    """
    shape = clips[random.integers(len(clips))].values.shape[1:]
    alike = [clip for clip in clips if clip.values.shape[1:] == shape]
    points = []
    for which in random.integers(len(alike), size=max(1, ROWS // shape[0])):
        point = random.integers(len(alike[which].visible))
        one = alike[which].subset(slice(point, point + 1))
        kept = torch.rand(len(mean)) >= DROPPED
        one.values = torch.where(kept, one.values.float(), mean)
        one.valid = one.valid & (torch.rand(shape[1]) >= ABSENT * random.integers(2))
        one.valid[:, 0] = True
        points.append(one)
    return Example.concatenate(points)


def losses_of(network: SelectionNetwork, clip: Example) -> dict[str, Tensor]:
    """Weighted losses: regret of the scores, and errors of the predicted confidence.

    The utility of a candidate is the share of DISTANCES_TRAINED within which it lies; regret is the
    utility of the best candidate minus the expected one. Candidates are compared by utility and not
    by distance, whose tail would dominate.
    """
    # Differences of errors are those of positions: the ground truth cancels.
    score, predicted = network(clip.values, clip.valid, clip.error, clip.frames, clip.weights)
    rows = torch.arange(clip.visible.shape[1]) != clip.frames[:, None]
    score, predicted, error = score[rows], predicted[rows], clip.error[rows]
    seen, distance = clip.visible[rows].float(), error.norm(dim=-1)
    utility = utility_of(distance) * clip.valid[:, None].expand(clip.error.shape[:3])[rows]
    regret = utility.amax(-1) - (score.softmax(-1) * utility).sum(-1)
    best = score.argmax(-1, keepdim=True)
    near = (distance.gather(1, best)[:, 0] < WITHIN) * seen
    selected = error.take_along_dim(best[..., None], 1)[:, 0]
    log_error = selected.abs().clamp(SMALLEST_ERROR, LARGEST_ERROR).log()
    quantile = 0.0
    for share, times, weight in QUANTILES:
        over = log_error - predicted[:, 2:] - np.log(times)
        quantile = quantile + weight * torch.maximum(share * over, (share - 1) * over).mean(-1)
    weight = HIDDEN + (1 - HIDDEN) * seen
    return {
        "regret": 3 * (regret * weight).sum() / weight.sum(),
        "confidence": F.binary_cross_entropy_with_logits(predicted[:, 0], near),
        "visible": 0.3 * F.binary_cross_entropy_with_logits(predicted[:, 1], seen),
        "sigma": 0.1 * (quantile * seen).sum() / seen.sum(),
    }


def utility_of(distance: Tensor) -> Tensor:
    """Share of DISTANCES_TRAINED that a distance in pixels lies within."""
    return (distance[..., None] < torch.tensor(DISTANCES_TRAINED)).float().mean(-1)


@torch.no_grad()
def score(network: SelectionNetwork, clips: Sequence[Example]) -> dict[str, float]:
    """Mean over clips: utility of the selected and of the best candidates where visible, and the
    binary cross entropies and the quantile loss of the confidence.
    """
    means = []
    for clip in clips:
        parts = [clip.subset(slice(n, n + 16)) for n in range(0, len(clip.visible), 16)]
        rows = []
        for part in parts:
            part.values = part.values.float()
            losses = losses_of(network, part)
            scores, _ = network(part.values, part.valid, part.error, part.frames, part.weights)
            utility = utility_of(part.error.norm(dim=-1)) * part.valid[:, None]
            chosen = utility.take_along_dim(scores.argmax(-1, keepdim=True), -1)[..., 0]
            rows.append([chosen[part.visible].mean(), utility.amax(-1)[part.visible].mean()])
            rows[-1] += [losses[name] for name in ("confidence", "visible", "sigma")]
        means.append(np.mean(rows, axis=0))
    names = ("selected", "best", "confidence", "visible", "sigma")
    return dict(zip(names, np.mean(means, axis=0, dtype=float).round(4).tolist(), strict=True))


if __name__ == "__main__":
    main()
