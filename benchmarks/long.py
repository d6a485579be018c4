"""Measure accuracy in a long video as a function of the time since the query.

    python benchmarks/long.py --methods track optimize mft -o long.json
    python benchmarks/long.py VIDEO.mp4 --frames 900 1500

By default, this renders 600 frames of tumbling blocks and reports the percentage of points within
4 and 8 px. Another video needs ground truth in VIDEO.npz. If that has named animal keypoints, the
thresholds are 5% and 10% of the body length. Each point is queried in its first annotated frame.
"""

import argparse
import time
from dataclasses import replace
from pathlib import Path

import numpy as np
from record import format_markdown, write_record
from runner import fit_clip, preprocess_clip

from omni.batch.predictions import FITTED_METHODS, METHODS, predict_tracks
from omni.config import load_config
from omni.config.merging import to_dict
from omni.evaluation.datasets import Clip, load_clips
from omni.evaluation.metrics import sample_queries
from omni.evaluation.truth import Truth, load_truth
from omni.geometry.coords import grid_queries, length
from omni.pipeline.loading import open_preprocessed
from omni.runtime.archives import read_arrays
from omni.runtime.files import atomic_path, make_folder
from scripts.synthetic.clip import make_clip

GAP_BINS_FRAMES = (0, 10, 30, 100, 300, 1 << 20)
"""Edges of the bins of the frame distance from the query."""
SCENE = "blocks"
NUM_FRAMES = 600
FRAME_SIZE = (192, 256)
SEED = 9001
QUERY_SPACING_PX = 16
THRESHOLDS_PX = np.array([4, 8])
THRESHOLDS_BODY_LENGTHS = np.array([0.05, 0.1])
BODY_ENDPOINTS = ("head", "abdomen")
"""Keypoints whose median distance defines the body length."""


def main() -> None:
    """Track the annotated points with each method, and print the accuracies."""
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("video", type=Path, nargs="?", help="video file (default: synthetic)")
    parser.add_argument(
        "--frames", type=int, nargs=2, default=(0, 1 << 20), metavar=("START", "STOP")
    )
    parser.add_argument("--methods", nargs="+", choices=METHODS, default=("track", "mft"))
    parser.add_argument("--config", default="cpu", help="preset or YAML file")
    parser.add_argument("--set", action="append", default=[], metavar="KEY=VALUE")
    parser.add_argument("--runs", type=Path, default=Path("runs/quality"), help="cache folder")
    parser.add_argument("-o", "--out", type=Path, help="JSON to write")
    options = parser.parse_args()
    truth_path = options.video.with_suffix(".npz") if options.video else generate_clip(options.runs)
    source = options.video or load_clips([truth_path], options.runs)[0].frames
    full_truth, (first, end) = load_truth(truth_path), options.frames
    end, thresholds = (
        min(end, full_truth.tracks.shape[1]),
        choose_thresholds(truth_path, full_truth),
    )
    config = load_config(options.config, [*options.set, f"data.start={first}", f"data.stop={end}"])
    trimmed = {
        name: getattr(full_truth, name)[:, first:end] for name in ("tracks", "visible", "annotated")
    }
    truth = sample_queries(replace(full_truth, **trimmed), "first")
    clip, rows = Clip(truth_path.stem, source, truth_path, source), []
    preprocessed = open_preprocessed(preprocess_clip(clip, options.runs, config))
    for method in options.methods:
        run = fit_clip(clip, options.runs, config) if method in FITTED_METHODS else preprocessed
        stages, start = run.report["stages"], time.monotonic()
        predicted = predict_tracks(run, method, truth.query_points)
        seconds = time.monotonic() - start + sum(stage["seconds"] for stage in stages.values())
        errors = length(predicted.tracks - truth.tracks)
        gaps = np.abs(np.arange(end - first) - truth.query_points[:, :1])
        row: dict[str, object] = {"method": method}
        for low, high in zip(GAP_BINS_FRAMES[:-1], GAP_BINS_FRAMES[1:], strict=True):
            in_bin = truth.known & (gaps > low) & (gaps <= high)
            if in_bin.any():
                percentages = (
                    f"{100 * (errors[in_bin] < distance).mean():.0f}" for distance in thresholds
                )
                row[f"after {low}"] = " / ".join(percentages)
        row["seconds per frame"] = round(seconds / (end - first), 2)
        rows.append({**row, "MB": round(stages["preprocess"]["peak_memory_mb"])})
        print(rows[-1], flush=True)
    print(format_markdown([*rows[0]], [[*map(str, row.values())] for row in rows]))
    if options.out:
        write_record(options.out, config=to_dict(config), results=rows)


def generate_clip(cache: Path) -> Path:
    """Render the synthetic clip unless it is cached, and return the path of its `.npz`."""
    path = cache / f"{SCENE}-{NUM_FRAMES}.npz"
    if not path.is_file():
        make_folder(cache)
        clip, points = (
            make_clip(SCENE, NUM_FRAMES, FRAME_SIZE, SEED),
            grid_queries(FRAME_SIZE, 0, QUERY_SPACING_PX),
        )
        tracks, visible = clip.track(points)
        truth = {"tracks": tracks, "visible": visible, "query_points": points}
        with atomic_path(path) as temporary:
            np.savez_compressed(temporary, video=clip.video, **truth)  # type: ignore[arg-type]
    return path


def choose_thresholds(path: Path, truth: Truth) -> np.ndarray:
    """Return the accuracy thresholds in pixels, from the body length if keypoints are named."""
    names = read_arrays(path, (), text=("names",)).get("names")
    if names is None:
        return THRESHOLDS_PX
    ends = [
        [k for k, name in enumerate(names) if str(name).startswith(part)] for part in BODY_ENDPOINTS
    ]
    return THRESHOLDS_BODY_LENGTHS * float(
        np.nanmedian(length(truth.tracks[ends[0]] - truth.tracks[ends[1]]))
    )


if __name__ == "__main__":
    main()
