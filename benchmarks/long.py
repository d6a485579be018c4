"""Accuracy in a long video by the distance from the query, and the time and memory of a frame.

    python benchmarks/long.py ../shared/data/long/flies.mp4 --frames 900 1500 -o flies.json
    python benchmarks/long.py --methods track optimize mft -o blocks.json

Without a video, 600 frames of tumbling blocks are generated, whose truth is exact: points are
scored by the shares that lie within 4 and 8 px. Other truth lies beside the video, as NAME.npz.
That of a pose network is 1 to 3 px off and sometimes wrong: shares are those within 5 and 10 % of
an animal's length. Points are asked from their first annotated frame in the range.
"""

import argparse
import time
from dataclasses import replace
from pathlib import Path

import numpy as np
from record import markdown, write_record
from runner import fitted, prepared

from omni.batch.predictions import FITTED_METHODS, METHODS, predict_tracks
from omni.config import load_config
from omni.config.merging import to_dict
from omni.evaluation.datasets import Clip, load_clips
from omni.evaluation.metrics import sample_queries
from omni.evaluation.synthetic.clip import make_clip
from omni.evaluation.truth import Truth, load_truth
from omni.geometry.coords import grid_queries, length
from omni.pipeline.loading import open_preprocessed
from omni.runtime.files import atomic_path, make_folder, read_arrays

AWAY = (0, 10, 30, 100, 300, 1 << 20)
"""Frames from the query that part the columns."""

SCENE, FRAMES, SIZE, SEED, STEP = "blocks", 600, (192, 256), 9001, 16
"""The generated video, and the pixels between its points."""

NEAR, SHARES = np.array([4, 8]), np.array([0.05, 0.1])
"""Distances in pixels, and as shares of an animal's length."""

BODY = ("head", "abdomen")
"""Points whose median distance is an animal's length."""


def main() -> None:
    """Track the annotated points by every method, and print how many are right."""
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("video", type=Path, nargs="?", help="beside its truth (default: generated)")
    parser.add_argument("--frames", type=int, nargs=2, default=(0, 1 << 20), help="first, and end")
    parser.add_argument("--methods", nargs="+", choices=METHODS, default=("track", "mft"))
    parser.add_argument("--config", default="cpu", help="preset or YAML file")
    parser.add_argument("--set", action="append", default=[], metavar="KEY=VALUE")
    parser.add_argument("--runs", type=Path, default=Path("runs/quality"), help="kept run folders")
    parser.add_argument("-o", "--out", type=Path, help="JSON to write")
    options = parser.parse_args()
    truth = options.video.with_suffix(".npz") if options.video else generated(options.runs)
    source = options.video or load_clips([truth], options.runs)[0].frames
    whole, (first, end) = load_truth(truth), options.frames
    end, near = min(end, whole.tracks.shape[1]), distances(truth, whole)
    config = load_config(options.config, [*options.set, f"data.start={first}", f"data.stop={end}"])
    cut = {name: getattr(whole, name)[:, first:end] for name in ("tracks", "visible", "annotated")}
    asked = sample_queries(replace(whole, **cut), "first")
    clip, rows = Clip(truth.stem, source, truth, source), []
    preprocessed = open_preprocessed(prepared(clip, options.runs, config))
    for method in options.methods:
        run = fitted(clip, options.runs, config) if method in FITTED_METHODS else preprocessed
        used, start = run.report["stages"], time.monotonic()
        found = predict_tracks(run, method, asked.query_points)
        seconds = time.monotonic() - start + sum(stage["seconds"] for stage in used.values())
        off = length(found.tracks - asked.tracks)
        away = np.abs(np.arange(end - first) - asked.query_points[:, :1])
        row: dict[str, object] = {"method": method}
        for low, high in zip(AWAY[:-1], AWAY[1:], strict=True):
            some = asked.known & (away > low) & (away <= high)
            if some.any():
                shares = (f"{100 * (off[some] < distance).mean():.0f}" for distance in near)
                row[f"after {low}"] = " / ".join(shares)
        row["seconds a frame"] = round(seconds / (end - first), 2)
        rows.append({**row, "MB": round(used["preprocess"]["peak_memory_mb"])})
        print(rows[-1], flush=True)
    print(markdown([*rows[0]], [[*map(str, row.values())] for row in rows]))
    if options.out:
        write_record(options.out, config=to_dict(config), results=rows)


def generated(cache: Path) -> Path:
    """An `.npz` with the generated video and its truth, made once."""
    path = cache / f"{SCENE}-{FRAMES}.npz"
    if not path.is_file():
        make_folder(cache)
        clip, points = make_clip(SCENE, FRAMES, SIZE, SEED), grid_queries(SIZE, 0, STEP)
        tracks, visible = clip.track(points)
        truth = {"tracks": tracks, "visible": visible, "query_points": points}
        with atomic_path(path) as temporary:
            np.savez_compressed(temporary, video=clip.video, **truth)  # type: ignore[arg-type]
    return path


def distances(path: Path, truth: Truth) -> np.ndarray:
    """Pixels within which points are right: by an animal's length where its points have names."""
    named = read_arrays(path, (), text=("names",)).get("names")
    if named is None:
        return NEAR
    ends = [[k for k, name in enumerate(named) if str(name).startswith(part)] for part in BODY]
    return SHARES * float(np.nanmedian(length(truth.tracks[ends[0]] - truth.tracks[ends[1]])))


if __name__ == "__main__":
    main()
