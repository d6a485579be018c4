"""How often the standard errors of `omni measure` hold what they say, against exact truth.

    python benchmarks/error_bars.py --config cpu -o error_bars.json

Points of generated scenes, measured without a filter: shares of their positions, speeds, distances
and angles that lie within one and two standard errors of the truth. *After 1* and *after 6* tell
how the errors of positions that are so many frames apart in a track are correlated, on which the
errors of speeds depend. As in `omni evaluate`, positions count along x and along y, and not in the
frame of their query, where they have no error.
"""

import argparse
from collections.abc import Iterator

import numpy as np
from painting import SCENES
from runner import Row, compare, fitted

from omni.config import Config
from omni.evaluation.datasets import Clip
from omni.measurement.kinematics import NamedTracks, measure_kinematics
from omni.measurement.plane import Plane

SEVERAL = 3.0
"""Standard errors as which every larger error counts in a correlation."""

QUANTITIES = {
    "position": ("x", "y"),
    "speed": ("speed",),
    "distance": ("distance",),
    "angle": ("angle",),
}
"""And how their columns are named."""


def score(clip: Clip, config: Config, options: argparse.Namespace) -> Iterator[Row]:
    """A row for each quantity."""
    run, truth = fitted(clip, options.runs, config), clip.truth
    given = run.tracks(truth.query_points)
    seen = (truth.known & given.visible).any(1)
    given, visible = given.subset(seen), (truth.known & given.visible)[seen]
    names, times = [f"p{k}" for k in range(seen.sum())], given.timeline.times
    groups = [names[k : k + 3] for k in range(0, len(names) - 2, 3)]

    def measured(xy: np.ndarray) -> dict[str, np.ndarray]:
        shape = given.aspect, given.correlation
        points = NamedTracks(names, np.nan_to_num(xy), visible, given.sigma, times, "frame", *shape)
        pairs = [group[:2] for group in groups]
        return measure_kinematics(
            points, Plane.from_image_size(run.store.video_size), 0, pairs, groups
        )[0]

    found, true = measured(given.tracks), measured(truth.tracks[seen])
    for quantity, kinds in QUANTITIES.items():
        spread = {se.replace("_se_", "_"): se for k in kinds for se in found if f"_{k}_se_" in se}
        off = np.array([(found[name] - true[name]) / found[se] for name, se in spread.items()])
        if quantity == "position":
            off[np.tile(times == given.query_points[:, :1], (2, 1))] = np.nan
        row: Row = {"of": quantity}
        for count in (1, 2):
            row[f"within {count}"] = float((np.abs(off[np.isfinite(off)]) < count).mean())
        if quantity == "position":
            row |= {f"after {lag}": correlation(off, lag) for lag in (1, 6)}
        yield row


def correlation(errors: np.ndarray, lag: int) -> float:
    """Of errors (N, T), in standard errors, with those so many frames later."""
    errors = errors.clip(-SEVERAL, SEVERAL)
    first, second = errors[:, :-lag], errors[:, lag:]
    both = np.isfinite(first + second)
    return float((first * second)[both].mean() / (second[both] ** 2).mean())


if __name__ == "__main__":
    shown = ("within 1", "within 2", "after 1", "after 6")
    compare(__doc__, score, ("of",), shown, config="cpu", scenes=SCENES)
