"""Check the sigma of re-detected positions on synthetic clips with exact ground truth.

    python scripts/calibrate_links.py --work runs/link_calibration

Prints the fraction of their errors that one and two sigmas cover, per axis, and the factor by which
sigma would have to grow to cover 95%. No evaluation clip is used.
"""

import argparse
from pathlib import Path

import numpy as np
from calibration_clips import LINK_CLIPS, add_arguments, make_clips, read_truth

from omni.correspondences.sources import REDETECTED
from omni.pipeline.loading import open_preprocessed

COVERAGE = 0.95
"""Fraction of the errors that two sigmas should cover, as for the default tracks."""


def main() -> None:
    """Preprocess the clips, and print the coverage of each and of all."""
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    add_arguments(parser)
    parser.set_defaults(work=Path("runs/link_calibration"), set=["objects.provider=none"])
    folders = make_clips(LINK_CLIPS, parser.parse_args())
    errors = {folder.name: collect_errors(folder) for folder in folders}
    errors["all"] = np.concatenate(list(errors.values()))
    for name, values in errors.items():
        if len(values):
            factor = np.quantile(values, COVERAGE) / 2
            print(
                f"{name}: of {len(values)} positions, {(values < 1).mean():.0%} are within one "
                f"sigma and {(values < 2).mean():.0%} within two; factor {factor:.2f}"
            )


def collect_errors(folder: Path) -> np.ndarray:
    """Return the errors (M, 2), in sigmas, of the re-detections that are reported as visible."""
    run = open_preprocessed(folder / "run")
    queries, truth, _ = read_truth(folder)
    tracks = run.tracks(queries)
    is_redetected = (run.predictor.select(queries).source == REDETECTED).any(-1)
    scored = is_redetected & tracks.visible & np.isfinite(truth).all(-1) & (tracks.sigma > 0)
    return np.abs(tracks.tracks - truth)[scored] / tracks.sigma[scored, None]


if __name__ == "__main__":
    main()
