"""Calibrate the sigma of the tracks on synthetic clips with exact ground truth.

    python scripts/calibrate_field.py --work runs/field_calibration

Fits the clips and prints new coefficients for the sigma of the field alone and of the default
tracks with and without it, and the errors that they cover. No evaluation clip is used. The same
command reuses finished fits, so use another folder after changing how the field is fitted.

Shapes: M positions.
"""

import argparse
from functools import partial
from pathlib import Path

import numpy as np
import torch
from calibration_clips import FIELD_CLIPS, add_arguments, make_clips, read_truth

from omni.field import motion
from omni.geometry.coords import inside, tolerance_scale
from omni.pipeline.loading import load
from omni.tracking.trackers.fusion import Fusion

CLIP_SETTINGS = ["objects.provider=none", "descriptors.provider=none"]
"""Neither network adds accuracy on these clips, and together they triple the time."""

ONE_SIGMA, TWO_SIGMAS = (1, 0.683), (2, 0.95)
"""Multiples of sigma, and the fractions of the errors that they should cover. Errors have heavy
tails, so no sigma meets both. The default tracks, whose error bars users report, get the larger."""

MIN_ERROR = 1e-3
"""Lower clamp on the errors of position and of rendering, which keeps their logarithms finite."""


def main() -> None:
    """Fit the clips, and print the coefficients and their coverage."""
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    add_arguments(parser)
    parser.set_defaults(work=Path("runs/field_calibration"), set=CLIP_SETTINGS)
    parser.add_argument("--clips", nargs="*", help="Names of the clips to use (default: all).")
    options = parser.parse_args()
    recipes = [clip for clip in FIELD_CLIPS if not options.clips or clip.name in options.clips]
    folders = make_clips(recipes, options, fitted=True)
    trackers = (
        ("omni.field.motion", motion.SIGMA_COEFFICIENTS, collect_errors, ONE_SIGMA),
        (
            "omni.tracking.trackers.fusion",
            Fusion.sigma_coefficients,
            collect_default_errors,
            TWO_SIGMAS,
        ),
        (
            "omni.tracking.trackers.fusion, unfitted",
            Fusion.unfitted_sigma_coefficients,
            partial(collect_default_errors, fitted=False),
            TWO_SIGMAS,
        ),
    )
    for module, shipped, collect, target in trackers:
        terms, errors = map(np.concatenate, zip(*map(collect, folders), strict=True))
        calibrated = fit_coefficients(terms, errors, target)
        for name, values in (("shipped", shipped), ("calibrated", calibrated)):
            ratio = errors / compute_sigma(values, terms)[:, None]
            coverage = (f"{(ratio < k).mean():.1%} within {k} sigma" for k in (1, 2))
            print(f"{name}:", ", ".join(coverage))
        print(f"{module}: {calibrated}")


def collect_default_errors(folder: Path, fitted: bool = True) -> tuple[np.ndarray, np.ndarray]:
    """Do `collect_errors` for the default tracks of a clip's first window."""
    run, (queries, truth, _) = load(folder / "run", device="cpu"), read_truth(folder)
    run = run if fitted else run.without_fit()
    region = run.store.region
    tracker = run.get_predictor_factory().get_tracker(run.config, run.optional_field)
    frames = np.array(tracker.windows.spans[0])
    rows = np.isin(queries[:, 0], frames)
    queries, truth = queries[rows], region.to_processing(truth[rows, : len(frames)])
    xy = torch.from_numpy(region.query_positions(queries))
    _, fused = tracker.fuse(tracker.start(0, xy, queries[:, 0].astype(int)), 0, frames)
    scored = inside(truth, region.size) & (frames != queries[:, :1])
    errors = np.abs(fused.xy.numpy() - truth)[scored] / tolerance_scale(region.size)
    return fused.sigma_terms.numpy()[:, scored].T, errors


def collect_errors(folder: Path) -> tuple[np.ndarray, np.ndarray]:
    """Track a fitted clip with its field, and score the positions in the frame, occluded or not.

    Returns:
        The terms (M, 3) in which the log of sigma is linear, and the absolute errors (M, 2) in
        pixels at a 256 px short side.
    """
    run, (queries, truth, _) = load(folder / "run", device="cpu"), read_truth(folder)
    store, tracks = run.store, run.field.track(queries)
    elapsed = np.abs(np.arange(store.num_frames) - queries[:, :1])
    scored = inside(truth, store.video_size) & (elapsed > 0) & np.isfinite(tracks.depth)
    terms = np.log(tracks.error.clip(MIN_ERROR)), np.log(elapsed.clip(1)), 1 - tracks.visibility
    errors = np.abs(tracks.xy - truth)[scored] * store.region.scale / tolerance_scale(store.size)
    return np.dstack(terms)[scored], errors


def fit_coefficients(
    terms: np.ndarray, errors: np.ndarray, target: tuple[int, float] = ONE_SIGMA
) -> tuple[float, ...]:
    """Regress the log of the errors (M, 2) on terms (M, K), and scale the result to meet a target.

    The scale is a quantile, which the heavy tails of the errors do not inflate.
    """
    design = np.column_stack([np.ones(len(terms)), terms])
    exponents = np.linalg.lstsq(design, np.log(errors.mean(1).clip(MIN_ERROR)))[0][1:].round(2)
    factor = np.quantile(errors / np.exp(terms @ exponents)[:, None], target[1]) / target[0]
    return float(f"{factor:.3g}"), *exponents.tolist()


def compute_sigma(coefficients: tuple[float, ...], terms: np.ndarray) -> np.ndarray:
    """Compute sigma (M,) from terms (M, K), as the trackers do."""
    return coefficients[0] * np.exp(terms @ coefficients[1:])


if __name__ == "__main__":
    main()
