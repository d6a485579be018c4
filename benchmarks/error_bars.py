"""Measure the calibration of the standard errors of `omni measure`, on generated or real clips.

    python benchmarks/error_bars.py -o error_bars.json
    python benchmarks/error_bars.py --markers DATA [ball robot board zebrafish]

Reports the fractions of the believed measurements that are within one and two standard errors of
the ground truth, without a filter and with the automatic one. The truth is never filtered, so what
the filter removes from the real motion counts as an error. Vectors are scored per axis, and
positions not at the query. `lag 1` and `lag 6` are autocorrelations of the position errors, which
determine the error of a speed.

The annotations of real clips have errors of their own. `within 2, net` adds their jitter to the
standard error; their slow errors remain in it.
"""

import argparse
import sys
from collections.abc import Iterator, Sequence
from pathlib import Path

import numpy as np
from numpy.lib.stride_tricks import sliding_window_view
from painting import SCENES
from runner import Row, fit_clip, run_benchmark

from benchmarks.accuracy.suites import SUITES
from omni import Tracks
from omni.apps.measure.kinematics import NamedTracks, measure_kinematics
from omni.apps.measure.plane import Plane
from omni.apps.measure.uncertainty import CUBIC_RESIDUAL_KERNEL
from omni.config import Config
from omni.errors import OmniError
from omni.evaluation.datasets import Clip
from omni.io.tracks.gaps import find_believed

MAX_Z_SCORE = 3.0
"""Limit at which standardized errors are clipped when computing correlations."""

NUM_JITTER_SAMPLES = 16
"""Number of simulations that propagate the jitter of the annotations."""

POINT_QUANTITIES = {
    "position": ("x{}_px", "y{}_px"),
    "speed": ("speed{}_px_per_frame",),
    "acceleration": ("acceleration_x{}_px_per_frame2", "acceleration_y{}_px_per_frame2"),
}
"""Columns of each quantity of a point, in which `{}` is the place of `_se`."""

GROUP_QUANTITIES = {
    "distance": (2, "distance{}_px"),
    "angle": (3, "angle{}_deg"),
    "angular velocity": (3, "angular_velocity{}_deg_per_frame"),
}
"""Number of points and column of each other quantity."""


def score_clip(clip: Clip, config: Config, options: argparse.Namespace) -> Iterator[Row]:
    """Yield one row of coverage fractions per filter and quantity."""
    truth = clip.truth
    tracks = fit_clip(clip, options.runs, config).tracks(truth.query_points)
    yield from score_tracks(tracks, np.where(truth.known[..., None], truth.tracks, np.nan))


def score_tracks(tracks: Tracks, true_xy: np.ndarray) -> Iterator[Row]:
    """Score the error bars of tracks against positions (N, T, 2), which are NaN where unknown."""
    scored = find_believed(tracks) & np.isfinite(true_xy[..., 0])
    usable = scored.any(1)
    tracks, true_xy, scored = tracks.subset(usable), true_xy[usable], scored[usable]
    names, times = [f"p{k}" for k in range(usable.sum())], tracks.timeline.times
    groups = [names[k : k + 3] for k in range(0, len(names) - 2, 3)]
    patterns = {
        quantity: [f"{name}_{column}" for column in columns for name in names]
        for quantity, columns in POINT_QUANTITIES.items()
    } | {
        quantity: ["_".join([*group[:size], column]) for group in groups]
        for quantity, (size, column) in GROUP_QUANTITIES.items()
    }

    def measure(xy: np.ndarray, known: np.ndarray, cutoff: float | None) -> dict[str, np.ndarray]:
        shape = tracks.aspect, tracks.correlation
        points = NamedTracks(names, np.nan_to_num(xy), known, tracks.sigma, times, "frame", *shape)
        plane = Plane.from_image_size(tracks.size)
        pairs = [group[:2] for group in groups]
        return measure_kinematics(points, plane, cutoff=cutoff, distances=pairs, angles=groups)[0]

    def subtract_truth(columns: dict[str, np.ndarray], quantity: str) -> np.ndarray:
        keys = [pattern.format("") for pattern in patterns[quantity]]
        values, expected = (np.array([table[key] for key in keys]) for table in (columns, true))
        if quantity in ("angle", "angular velocity"):
            # The sense and the whole turns of an angle are conventions of each measurement.
            keys = [pattern.format("") for pattern in patterns["angle"]]
            sines = [np.sin(np.radians([table[key] for key in keys])) for table in (columns, true)]
            values = values * np.where(np.nansum(sines[0] * sines[1], 1) < 0, -1, 1)[:, None]
            return (values - expected + 180) % 360 - 180
        return values - expected

    true = measure(true_xy, scored, 0)
    jitter = estimate_jitter(np.where(scored[..., None], true_xy, np.nan), tracks.tracks)
    noise = np.random.default_rng(0).normal(0, jitter, (NUM_JITTER_SAMPLES, *true_xy.shape))
    jittered = [measure(true_xy + sample, scored, 0) for sample in noise]
    for label, cutoff in (("none", 0), ("automatic", None)):
        estimated = measure(tracks.tracks, find_believed(tracks), cutoff)
        for quantity in filter(patterns.get, patterns):
            error = subtract_truth(estimated, quantity)
            se = np.array([estimated[pattern.format("_se")] for pattern in patterns[quantity]])
            if quantity == "position":
                error[np.tile(times == tracks.query_points[:, :1], (2, 1))] = np.nan
            if not (known := np.isfinite(error)).any():
                continue
            variance = np.mean([subtract_truth(table, quantity) ** 2 for table in jittered], 0)
            size = np.abs(error[known])
            row: Row = {"filter": label, "quantity": quantity, "count": int(known.sum())}
            row |= {f"within {count}": float((size < count * se[known]).mean()) for count in (1, 2)}
            row["within 2, net"] = float((size < 2 * np.sqrt(se**2 + variance)[known]).mean())
            row |= {
                "median error": float(np.median(size)),
                "median se": float(np.median(se[known])),
            }
            row["truth jitter px"] = jitter
            if quantity == "position" and cutoff == 0:
                row |= {f"lag {lag}": autocorrelation(error / se, lag) for lag in (1, 6)}
            yield row


def estimate_jitter(true_xy: np.ndarray, xy: np.ndarray) -> float:
    """Estimate the white noise of annotations (N, T, 2) in pixels, given tracks of the same points.

    Both are equally rough where the real motion is. Only the roughness that the tracks do not share
    is noise of the annotations.
    """
    kernel = CUBIC_RESIDUAL_KERNEL / np.linalg.norm(CUBIC_RESIDUAL_KERNEL)
    true, tracked = (sliding_window_view(v, len(kernel), 1) @ kernel for v in (true_xy, xy))
    products = (true * (true - tracked))[np.isfinite(true + tracked)]
    return float(np.sqrt(max(0, products.mean()))) if products.size else 0.0


def autocorrelation(errors: np.ndarray, lag: int) -> float | None:
    """Compute the autocorrelation of standardized errors (N, T) at a lag in frames."""
    errors = errors.clip(-MAX_Z_SCORE, MAX_Z_SCORE)
    first, second = errors[:, :-lag], errors[:, lag:]
    both = np.isfinite(first + second)
    return float((first * second)[both].mean() / (second[both] ** 2).mean()) if both.any() else None


def prepare_markers(data: Path, names: Sequence[str], cache: Path) -> list[str]:
    """Return the paths of some or all marker clips, cut as in the accuracy check.

    Raises:
        OmniError: A name is unknown, or a clip cannot be read.
    """
    clips = {clip.name: clip for suite in SUITES if suite.name == "markers" for clip in suite.clips}
    if unknown := set(names) - set(clips):
        raise OmniError(f"unknown marker clip {min(unknown)}: choose among {', '.join(clips)}")
    for name in names or clips:
        if missing := [path for path in clips[name].locate_inputs(data) if not path.is_file()]:
            raise OmniError(f"{missing[0]} does not exist: give the folder of the datasets")
    return [str(clips[name].prepare(data, cache)) for name in names or clips]


def add_options(parser: argparse.ArgumentParser) -> None:
    """Add the option that selects the real clips."""
    text = "score the real marker clips instead: the folder of the datasets, then any clip names"
    parser.add_argument("--markers", nargs="+", metavar=("DATA", "CLIP"), help=text)


def main() -> None:
    """Score the generated scenes, or else the marker clips."""
    parser = argparse.ArgumentParser(add_help=False, allow_abbrev=False)
    add_options(parser)
    parser.add_argument("--runs", type=Path, default=Path("runs/quality"))
    options, arguments = parser.parse_known_args()
    arguments += ["--runs", str(options.runs)]
    if options.markers:
        data, *names = options.markers
        try:
            arguments += ["--scenes", "--data", *prepare_markers(Path(data), names, options.runs)]
        except OmniError as error:
            sys.exit(f"error_bars: {error}")
    columns = (
        "within 1",
        "within 2",
        "within 2, net",
        "median error",
        "median se",
        "lag 1",
        "lag 6",
    )
    groups = ("filter", "quantity")
    run_benchmark(__doc__, score_clip, groups, columns, arguments, "cpu", add_options, SCENES)


if __name__ == "__main__":
    main()
