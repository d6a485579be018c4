"""Calibrate the sigma of the field's tracks on synthetic clips with exact ground truth.

    python scripts/calibrate_field.py --work runs/field_calibration

Fits the clips and prints new values for `omni.field.motion.SIGMA_COEFFICIENTS`, with the fractions
of the errors that they cover. No evaluation clip is used. The same command reuses finished fits, so
use another folder after changing how the field is fitted.

Shapes: M positions.
"""

import argparse
from pathlib import Path

import numpy as np
from training_clips import FIELD_CLIPS, add_arguments, make_clips, read_truth

from omni.field.motion import SIGMA_COEFFICIENTS
from omni.geometry.coords import inside, tolerance_scale
from omni.geometry.covariance import standard_deviations
from omni.pipeline.loading import load
from omni.tracking.trackers.uncertainty import DISAGREEMENT_WEIGHT

CLIP_SETTINGS = ["objects.provider=none", "descriptors.provider=none"]
"""Neither network adds accuracy on these clips, and together they triple the time."""

NUM_FUSED_QUERIES = 200

ONE_SIGMA_QUANTILE = 0.683

MIN_ERROR = 1e-3
"""Lower clamp on the errors of position and of rendering, which keeps their logarithms finite."""


def main() -> None:
    """Fit the clips, and print the coefficients and their coverage."""
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    add_arguments(parser)
    parser.set_defaults(work=Path("runs/field_calibration"), set=CLIP_SETTINGS)
    folders = make_clips(FIELD_CLIPS, parser.parse_args(), fitted=True)
    terms, errors = map(np.concatenate, zip(*map(collect_errors, folders), strict=True))
    calibrated = fit_coefficients(terms, errors)
    for name, coefficients in (("shipped", SIGMA_COEFFICIENTS), ("calibrated", calibrated)):
        ratio = errors / compute_sigma(coefficients, terms)[:, None]
        print(f"{name}:", ", ".join(f"{(ratio < k).mean():.1%} within {k} sigma" for k in (1, 2)))
    print(f"SIGMA_COEFFICIENTS = {calibrated}")
    coverage = np.mean([measure_fused_coverage(folder) for folder in folders])
    print(f"fused, at DISAGREEMENT_WEIGHT = {DISAGREEMENT_WEIGHT}: {coverage:.1%} within 2 sigma")


def measure_fused_coverage(folder: Path) -> float:
    """Return the fraction of the fused tracks' visible errors that are within two sigma."""
    queries, truth, visible = (array[:NUM_FUSED_QUERIES] for array in read_truth(folder))
    tracks = load(folder / "run", "cpu").predictor.tracks(queries)
    within = np.abs(tracks.tracks - truth) < 2 * standard_deviations(tracks.covariance)
    return float(within[visible & (tracks.timeline.times != queries[:, :1])].mean())


def collect_errors(folder: Path) -> tuple[np.ndarray, np.ndarray]:
    """Track a fitted clip with its field, and score the positions in the frame, occluded or not.

    Returns:
        The terms (M, 3) in which the log of sigma is linear, and the absolute errors (M, 2) in
        pixels at a 256 px short side.
    """
    run, (queries, truth, _) = load(folder / "run", "cpu"), read_truth(folder)
    store, tracks = run.store, run.field.track(queries)
    elapsed = np.abs(np.arange(store.num_frames) - queries[:, :1])
    scored = inside(truth, store.video_size) & (elapsed > 0) & np.isfinite(tracks.depth)
    terms = np.log(tracks.error.clip(MIN_ERROR)), np.log(elapsed.clip(1)), 1 - tracks.visibility
    errors = np.abs(tracks.xy - truth)[scored] * store.region.scale / tolerance_scale(store.size)
    return np.dstack(terms)[scored], errors


def fit_coefficients(terms: np.ndarray, errors: np.ndarray) -> tuple[float, ...]:
    """Regress the log of the errors (M, 2) on terms (M, 3), and scale the result to cover 68%.

    The scale is a quantile, which the heavy tails of the errors do not inflate.
    """
    design = np.column_stack([np.ones(len(terms)), terms])
    exponents = np.linalg.lstsq(design, np.log(errors.mean(1).clip(MIN_ERROR)))[0][1:].round(2)
    factor = np.quantile(errors / np.exp(terms @ exponents)[:, None], ONE_SIGMA_QUANTILE)
    return float(f"{factor:.3g}"), *exponents.tolist()


def compute_sigma(coefficients: tuple[float, ...], terms: np.ndarray) -> np.ndarray:
    """Compute sigma (M,) from terms (M, 3), as `MotionField.track` does."""
    return coefficients[0] * np.exp(terms @ coefficients[1:])


if __name__ == "__main__":
    main()
