"""Calibrate the standard deviation of flows on generated clips with exact ground truth.

    python scripts/calibrate.py --work runs/calibration

Writes `preprocess/evidence/sigma.json`, for the flow provider and each gap. Flows of clips made as
those of `scripts/training_clips.py` are compared with the ground truth; the evaluation clips are
not used. Another provider: `--set flow.provider=raft --set flow.weights=raft-small.pth`.
"""

import argparse
import json
from pathlib import Path

import numpy as np
from scipy.optimize import minimize
from training_clips import NAMED, SIZE, Recipe, prepare

from omni.config import load_config
from omni.evaluation.synthetic.clip import SyntheticClip
from omni.evaluation.synthetic.scenes import SCENES
from omni.geometry.coords import inside
from omni.preprocess.consistency.sigma import calibration_key, cycle_residuals, reload_sigma
from omni.storage.store import Store
from omni.tracking.flow_graph import FlowGraph

POINTS = 400
"""points per frame at which flows are compared with the truth"""
RELIABLE = 1.5
"""forward-backward error in pixels up to which a flow's sigma is fitted"""
REPO = Path(__file__).resolve().parent.parent
SIGMA_PATH = REPO / "preprocess" / "evidence" / "sigma.json"


def main() -> None:
    """Render, read out, fit, write."""
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("--work", type=Path, default=Path("runs/training"))
    parser.add_argument("--scenes", nargs="+", default=NAMED, choices=list(SCENES))
    parser.add_argument("--seeds", type=int, nargs="+", default=[11, 12])
    parser.add_argument("--frames", type=int, default=36)
    parser.add_argument("--set", action="append", default=[], metavar="KEY=VALUE")
    options = parser.parse_args()
    config = load_config("cpu", ["flow.provider=dis", "descriptors.provider=none", *options.set])
    command = f"scenes {' '.join(options.scenes)}, seeds {options.seeds}, {options.frames} frames"
    command += "".join(f", {setting}" for setting in options.set)
    command = command.replace(config.flow.weights, Path(config.flow.weights).name)
    made_by = f"scripts/calibrate.py: {command}"
    clips = [(scene, seed) for scene in options.scenes for seed in options.seeds]
    flow = config.flow.provider
    recipes = [Recipe(*clip, options.frames, filmed=False, flow=flow) for clip in clips]
    folders = [prepare(recipe, options.work, config) for recipe in recipes]
    write_sigma(folders, clips, made_by)


def write_sigma(folders: list[Path], clips: list[tuple[str, int]], made_by: str) -> None:
    """Fit floor and slope of each gap, then measure the cycle residuals; write all of them."""
    stores = [Store.open(folder / "run") for folder in folders]
    errors = [flow_errors(store, *clip) for store, clip in zip(stores, clips, strict=True)]
    joined = np.concatenate(errors)
    lines = {}
    for gap in np.unique(joined[:, 0]).astype(int).tolist():
        chosen = joined[joined[:, 0] == gap]
        lines[gap] = [*line(chosen[:, 1], chosen[:, 2:]), 0.0]
    for gap in lines:
        residuals = [
            cycle_residuals(store, store.consistency, RELIABLE, gap, lines) for store in stores
        ]
        every = np.concatenate(residuals)
        lines[gap][2] = round(float(np.median(every)), 4) if len(every) else 0.0
    # Gap 1 has no cycles of its own.
    provider = calibration_key(stores[0].meta("flow")["provider"])
    table = json.loads(SIGMA_PATH.read_text(encoding="utf-8"))
    table["made_by"][provider] = made_by
    table["providers"][provider] = lines
    SIGMA_PATH.write_text(json.dumps(table, indent=1) + "\n", encoding="utf-8")
    reload_sigma()


def flow_errors(store: Store, scene: str, seed: int) -> np.ndarray:
    """Rows (gap, cycle error, |x error|, |y error|) of reliable flows to visible points."""
    links, count = FlowGraph(store), store.num_frames
    blank = np.zeros((count, *SIZE, 3), np.uint8)
    clip = SyntheticClip(scene, seed, SCENES[scene](SIZE, np.random.default_rng(seed)), blank)
    rng, rows = np.random.default_rng((seed, 7)), []
    for t in range(1, count, 4):
        xy = rng.uniform(1, min(SIZE) - 1, (POINTS, 2)).astype(np.float32)
        queries = np.concatenate([np.full((POINTS, 1), t, np.float32), xy[:, ::-1]], axis=1)
        tracks, visible = clip.track(queries)
        for gap in links.gaps:
            for other in (t - gap, t + gap):
                if links.has_pair(t, other):
                    arrived, error = links.advect(t, other, xy)
                    good = visible[:, other] & inside(arrived, SIZE) & (error < RELIABLE)
                    off = np.abs(arrived - tracks[:, other])[good]
                    gaps = np.full((len(off), 1), gap)
                    rows.append(np.concatenate([gaps, error[good][:, None], off], axis=1))
    return np.concatenate(rows)


def line(error: np.ndarray, off: np.ndarray) -> list[float]:
    """Floor and slope such that 68 % of `off` (n, 2) lie below, by quantile regression on
    `error` (n,).
    """
    error, off = np.repeat(error, 2), off.ravel()

    def loss(b):
        over = off - np.exp(b[0]) - np.exp(b[1]) * error
        return np.mean(np.maximum(0.68 * over, -0.32 * over))

    starts = [np.log([floor, slope]) for floor in (0.05, 0.2) for slope in (0.3, 0.8)]
    best = min((minimize(loss, s, method="Nelder-Mead") for s in starts), key=lambda r: r.fun)
    return np.exp(best.x).round(4).tolist()


if __name__ == "__main__":
    main()
