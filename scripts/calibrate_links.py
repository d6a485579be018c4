"""Fit the sigma of re-detections on synthetic clips with exact ground truth.

    python scripts/calibrate_links.py --work runs/link_calibration

Few points are lost for long enough in a short clip, so every query is declared lost and sought
again. Prints new values for `LINK_SIGMA_PX`, with the fractions of the errors that the shipped ones
cover. No evaluation clip is used.
"""

import argparse
from pathlib import Path

import numpy as np
from calibration_clips import LINK_CLIPS, add_arguments, make_clips, read_truth

from omni.correspondences.interface import FrameQueries
from omni.correspondences.redetection import LINK_SIGMA_PX, MIN_OCCLUSION_FRAMES, Redetector
from omni.correspondences.tracker import FlowTracker
from omni.geometry.coords import tolerance_scale
from omni.pipeline.loading import open_preprocessed

COVERAGE = 0.95
"""Fraction of the errors that two sigmas should cover, as for the default tracks."""


def main() -> None:
    """Preprocess the clips, and print the standard deviations and their coverage."""
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    add_arguments(parser)
    parser.set_defaults(work=Path("runs/link_calibration"), set=["objects.provider=none"])
    folders = make_clips(LINK_CLIPS, parser.parse_args())
    sigma, errors = map(np.concatenate, zip(*map(collect_errors, folders), strict=True))
    for name, shipped in LINK_SIGMA_PX.items():
        if len(own := errors[np.isclose(sigma, shipped)]):
            print(
                f"{name}: {np.quantile(own, COVERAGE) / 2:.1f} px for {len(own)} positions; the "
                f"shipped {shipped} px covers {(own < 2 * shipped).mean():.0%} within two sigmas"
            )


def collect_errors(folder: Path) -> tuple[np.ndarray, np.ndarray]:
    """Return the link's sigma (M,) and the absolute errors (M, 2) of visible re-detections.

    Both are in pixels at a 256 px short side.
    """
    run, (queries, truth, _) = open_preprocessed(folder / "run"), read_truth(folder)
    store, flow, frames = run.store, FlowTracker(run.store, run.config), np.array(run.store.span)
    region, scale = store.region, tolerance_scale(store.size)
    points = FrameQueries(queries[:, 0].astype(int), region.query_positions(np.float32(queries)))
    tracks = flow.track(points)
    tracks.confidence[:] = 0
    redetector = Redetector(store, frames, range(len(frames)))
    variance = np.abs(redetector.link(points, tracks, flow.track))
    elapsed = np.abs(frames - points.frames[:, None])
    scored = (variance > 0) & (tracks.confidence > 0.5) & (elapsed > MIN_OCCLUSION_FRAMES)
    errors = np.abs(tracks.xy - region.to_processing(truth))
    return np.sqrt(variance[scored]) / scale, errors[scored] / scale


if __name__ == "__main__":
    main()
