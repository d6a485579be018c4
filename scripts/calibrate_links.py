"""Fit the sigma of re-detections on synthetic clips with exact ground truth.

    python scripts/calibrate_links.py --work runs/link_calibration

Few points are lost for long enough in a short clip, so every query is declared lost and sought
again. Prints new values for `LINK_SIGMA_PX`, with the fractions of the errors that the shipped ones
cover. No evaluation clip is used.
"""

import argparse
from pathlib import Path

import numpy as np
from training_clips import LINK_CLIPS, add_arguments, make_clips, read_truth

from omni.correspondences.interface import FrameQueries
from omni.correspondences.redetection import LINK_SIGMA_PX, MIN_OCCLUSION_FRAMES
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
    flow, (queries, truth, _) = open_preprocessed(folder / "run").flow_tracker, read_truth(folder)
    region, scale = flow.store.region, tolerance_scale(flow.store.size)
    points = FrameQueries.from_points(np.float32(queries), region, flow.scene.flow_graph)
    tracks = flow.track_smoothly(points)
    tracks.confidence[:] = 0
    variance = np.abs(flow.redetect(points, tracks, flow.track_smoothly))
    elapsed = np.abs(np.arange(flow.store.num_frames) - points.frames[:, None])
    scored = (variance > 0) & (tracks.confidence > 0.5) & (elapsed > MIN_OCCLUSION_FRAMES)
    errors = np.abs(tracks.xy - region.to_processing(truth))
    return np.sqrt(variance[scored]) / scale, errors[scored] / scale


if __name__ == "__main__":
    main()
