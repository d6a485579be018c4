"""Calibrate the standard deviation of flows on generated clips with exact ground truth.

    python scripts/calibrate.py --work runs/calibration

Updates the flow provider's entry in `preprocess/consistency/sigma.json`. The clips come from
`scripts/calibration_clips.py`; no evaluation clip is used. To calibrate another provider, add for
example `--set flow.provider=raft --set flow.weights=raft-small.pth`.
"""

import argparse
import json
from pathlib import Path

import numpy as np
from calibration_clips import FRAME_SIZE, Recipe, prepare_clip
from scipy.optimize import minimize

from omni.config import load_config
from omni.correspondences.flow.graph import FlowGraph
from omni.geometry.coords import inside
from omni.preprocess.consistency.sigma import calibration_key, cycle_residuals
from omni.storage.store import Store
from scripts.synthetic.clip import SyntheticClip
from scripts.synthetic.scenes import SCENES

DEFAULT_SCENES = ("demo", "cloth", "bars", "shake", "blocks", "blank")
"""Scenes that vary little between seeds."""

POINTS_PER_FRAME = 400
"""Number of random points at which each flow is compared with the ground truth."""
MAX_CYCLE_ERROR_PX = 1.5
"""Flow vectors with a larger forward-backward error are excluded from the fit."""
REPO = Path(__file__).resolve().parent.parent
SIGMA_PATH = REPO / "preprocess" / "consistency" / "sigma.json"


def main() -> None:
    """Render and preprocess the clips, then fit and save the calibration."""
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("--work", type=Path, default=Path("runs/training"))
    parser.add_argument("--scenes", nargs="+", default=DEFAULT_SCENES, choices=list(SCENES))
    parser.add_argument("--seeds", type=int, nargs="+", default=[11, 12])
    parser.add_argument("--frames", type=int, default=36)
    parser.add_argument("--set", action="append", default=[], metavar="KEY=VALUE")
    options = parser.parse_args()
    config = load_config(
        "cpu",
        ["flow.provider=dis", "descriptors.provider=none", "objects.provider=none", *options.set],
    )
    command = f"scenes {' '.join(options.scenes)}, seeds {options.seeds}, {options.frames} frames"
    command += "".join(f", {setting}" for setting in options.set)
    command = command.replace(config.flow.weights, Path(config.flow.weights).name)
    made_by = f"scripts/calibrate.py: {command}"
    clips = [(scene, seed) for scene in options.scenes for seed in options.seeds]
    flow = config.flow.provider
    recipes = [Recipe(*clip, options.frames, degraded=False, flow=flow) for clip in clips]
    folders = [prepare_clip(recipe, options.work, config) for recipe in recipes]
    write_sigma(folders, clips, made_by)


def write_sigma(folders: list[Path], clips: list[tuple[str, int]], made_by: str) -> None:
    """Fit the sigma model for each gap, measure its cycle residuals, and update `sigma.json`."""
    stores = [Store.open(folder / "run") for folder in folders]
    errors = [measure_flow_errors(store, *clip) for store, clip in zip(stores, clips, strict=True)]
    samples = np.concatenate(errors)
    coefficients = {}
    for gap in np.unique(samples[:, 0]).astype(int).tolist():
        gap_samples = samples[samples[:, 0] == gap]
        coefficients[gap] = [*fit_sigma_model(gap_samples[:, 1], gap_samples[:, 2:]), 0.0]
    for gap in coefficients:
        residuals = [
            cycle_residuals(store, store.consistency, MAX_CYCLE_ERROR_PX, gap, coefficients)
            for store in stores
        ]
        pooled = np.concatenate(residuals)
        coefficients[gap][2] = round(float(np.median(pooled)), 4) if len(pooled) else 0.0
    provider = calibration_key(stores[0].meta("flow")["provider"])
    table = json.loads(SIGMA_PATH.read_text(encoding="utf-8"))
    table["made_by"][provider] = made_by
    table["providers"][provider] = coefficients
    SIGMA_PATH.write_text(json.dumps(table, indent=1) + "\n", encoding="utf-8")


def measure_flow_errors(store: Store, scene: str, seed: int) -> np.ndarray:
    """Return (N, 4) rows of (gap, cycle error, |x error|, |y error|) for reliable flow vectors."""
    graph, count = FlowGraph(store), store.num_frames
    blank = np.zeros((count, *FRAME_SIZE, 3), np.uint8)
    clip = SyntheticClip(scene, seed, SCENES[scene](FRAME_SIZE, np.random.default_rng(seed)), blank)
    rng, rows = np.random.default_rng((seed, 7)), []
    for t in range(1, count, 4):
        xy = rng.uniform(1, min(FRAME_SIZE) - 1, (POINTS_PER_FRAME, 2)).astype(np.float32)
        queries = np.concatenate(
            [np.full((POINTS_PER_FRAME, 1), t, np.float32), xy[:, ::-1]], axis=1
        )
        tracks, visible = clip.track(queries)
        for gap in graph.gaps:
            for target in (t - gap, t + gap):
                if graph.has_pair(t, target):
                    predicted, cycle_error = graph.advect(t, target, xy)
                    reliable = (
                        visible[:, target]
                        & inside(predicted, FRAME_SIZE)
                        & (cycle_error < MAX_CYCLE_ERROR_PX)
                    )
                    true_error = np.abs(predicted - tracks[:, target])[reliable]
                    gaps = np.full((len(true_error), 1), gap)
                    rows.append(
                        np.concatenate([gaps, cycle_error[reliable][:, None], true_error], axis=1)
                    )
    return np.concatenate(rows)


def fit_sigma_model(cycle_error: np.ndarray, true_error: np.ndarray) -> list[float]:
    """Fit `sigma = floor + slope * cycle_error` by regression on the 68% quantile.

    Args:
        cycle_error: (N,) forward-backward errors in pixels.
        true_error: (N, 2) absolute flow errors per axis, in pixels.

    Returns:
        `[floor, slope]`.
    """
    cycle_error, true_error = np.repeat(cycle_error, 2), true_error.ravel()

    def loss(log_coefficients):
        excess = (
            true_error - np.exp(log_coefficients[0]) - np.exp(log_coefficients[1]) * cycle_error
        )
        return np.mean(np.maximum(0.68 * excess, -0.32 * excess))

    starts = [np.log([floor, slope]) for floor in (0.05, 0.2) for slope in (0.3, 0.8)]
    best = min((minimize(loss, s, method="Nelder-Mead") for s in starts), key=lambda r: r.fun)
    return np.exp(best.x).round(4).tolist()


if __name__ == "__main__":
    main()
