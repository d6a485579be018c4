"""Measure the calibration of the standard errors of `omni measure` on synthetic scenes.

    python benchmarks/error_bars.py --config cpu -o error_bars.json

Reports the fractions of unfiltered positions, speeds, distances and angles that are within one and
two standard errors of the ground truth. `lag 1` and `lag 6` are autocorrelations of the position
errors, which determine the error of a speed. Positions are scored per axis, except at the query.
"""

import argparse
from collections.abc import Iterator

import numpy as np
from painting import SCENES
from runner import Row, fit_clip, run_benchmark

from omni.apps.measure.kinematics import NamedTracks, measure_kinematics
from omni.apps.measure.plane import Plane
from omni.config import Config
from omni.evaluation.datasets import Clip

MAX_Z_SCORE = 3.0
"""Limit at which standardized errors are clipped when computing correlations."""

QUANTITIES = {
    "position": ("x", "y"),
    "speed": ("speed",),
    "distance": ("distance",),
    "angle": ("angle",),
}
"""Column names of each quantity in the output of `omni measure`."""


def score_clip(clip: Clip, config: Config, options: argparse.Namespace) -> Iterator[Row]:
    """Yield one row of coverage fractions per quantity."""
    run, truth = fit_clip(clip, options.runs, config), clip.truth
    tracks = run.tracks(truth.query_points)
    usable = (truth.known & tracks.visible).any(1)
    tracks, visible = tracks.subset(usable), (truth.known & tracks.visible)[usable]
    names, times = [f"p{k}" for k in range(usable.sum())], tracks.timeline.times
    groups = [names[k : k + 3] for k in range(0, len(names) - 2, 3)]

    def measure(xy: np.ndarray) -> dict[str, np.ndarray]:
        shape = tracks.aspect, tracks.correlation
        points = NamedTracks(
            names, np.nan_to_num(xy), visible, tracks.sigma, times, "frame", *shape
        )
        pairs = [group[:2] for group in groups]
        return measure_kinematics(
            points,
            Plane.from_image_size(run.store.video_size),
            cutoff=0,
            distances=pairs,
            angles=groups,
        )[0]

    estimated, true = measure(tracks.tracks), measure(truth.tracks[usable])
    for quantity, kinds in QUANTITIES.items():
        error_columns = {
            se.replace("_se_", "_"): se for k in kinds for se in estimated if f"_{k}_se_" in se
        }
        z_scores = np.array(
            [(estimated[name] - true[name]) / estimated[se] for name, se in error_columns.items()]
        )
        if quantity == "position":
            z_scores[np.tile(times == tracks.query_points[:, :1], (2, 1))] = np.nan
        row: Row = {"quantity": quantity}
        for count in (1, 2):
            row[f"within {count}"] = float((np.abs(z_scores[np.isfinite(z_scores)]) < count).mean())
        if quantity == "position":
            row |= {f"lag {lag}": autocorrelation(z_scores, lag) for lag in (1, 6)}
        yield row


def autocorrelation(errors: np.ndarray, lag: int) -> float:
    """Compute the autocorrelation of standardized errors (N, T) at a lag in frames."""
    errors = errors.clip(-MAX_Z_SCORE, MAX_Z_SCORE)
    first, second = errors[:, :-lag], errors[:, lag:]
    both = np.isfinite(first + second)
    return float((first * second)[both].mean() / (second[both] ** 2).mean())


if __name__ == "__main__":
    columns = ("within 1", "within 2", "lag 1", "lag 6")
    run_benchmark(__doc__, score_clip, ("quantity",), columns, config="cpu", scenes=SCENES)
