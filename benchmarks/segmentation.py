"""Score automatic object segmentation against true masks.

    python benchmarks/segmentation.py DAVIS/* --runs runs/segmentation -o segmentation.json

Each clip is a folder with `frames/` and `masks/`; a clip without masks is a static scene. IoU
compares the union of all labels with the union of the true masks at their resolution, averaged over
frames. CPU seconds cover the segmentation stage alone, on one thread. Stored flow is reused.
"""

import argparse
import time
from pathlib import Path

import cv2
import numpy as np
from record import format_markdown, write_record

from omni.config import load_config
from omni.io.masks import load_masks
from omni.io.video.source import open_video
from omni.preprocess.pipeline import prepare
from omni.runtime.threads import torch_threads


def score_clip(clip: Path, run: Path, preset: str) -> dict[str, object]:
    """Segment a clip again in the folder `run`, and return its row of results."""
    video = open_video(clip / "frames")
    prepare(video, run, load_config(preset, ["flow.workers=1", "objects.provider=none"]))
    start = time.process_time()
    labels = prepare(
        video, run, load_config(preset, ["objects.provider=sam2"]), cutouts=False
    ).objects
    seconds = time.process_time() - start
    masks = load_masks(clip / "masks", video) if (clip / "masks").is_dir() else {}
    scores = []
    for t in masks or range(len(labels)):
        found = cv2.resize((labels[t] > 0).astype(np.float32), video.size[::-1]) > 0.5
        true = masks.get(t, 0) > 0
        scores.append((found & true).sum() / union if (union := (found | true).sum()) else 1.0)
    return {
        "clip": clip.name,
        "IoU": round(float(np.mean(scores)), 3),
        "objects": int(np.count_nonzero(np.unique(labels))),
        "CPU seconds": round(seconds, 1),
    }


def main() -> None:
    """Score the clips on the command line, write the results and print them as a table."""
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("clips", type=Path, nargs="+", help="clip folders")
    parser.add_argument("--config", default="cpu", help="preset or settings file")
    parser.add_argument("--runs", type=Path, required=True, help="parent of the run folders")
    parser.add_argument("-o", "--output", type=Path, required=True, help="JSON file to write")
    options = parser.parse_args()
    cv2.setNumThreads(1)
    with torch_threads(1):
        rows = [score_clip(c, options.runs / c.name, options.config) for c in options.clips]
    columns = list(rows[0])
    mean = {name: round(float(np.mean([row[name] for row in rows])), 3) for name in columns[1:]}
    write_record(options.output, rows, mean=mean)
    print(format_markdown(columns, [*(list(r.values()) for r in rows), ["mean", *mean.values()]]))


if __name__ == "__main__":
    main()
