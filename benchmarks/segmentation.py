"""Score automatic object segmentation against true masks.

    python benchmarks/segmentation.py DAVIS/* --runs runs/segmentation -o segmentation.json
    python benchmarks/segmentation.py synthetic/*.npz --scenes demo --runs runs -o instances.json

A clip is a folder with `frames/` and `masks/`, where no masks mean a static scene, or a synthetic
`.npz` file with `video`, `segmentation` and `flow_fwd`. IoU compares the union of all labels with
the union of the true masks of moving objects at their resolution, averaged over frames. Synthetic
clips are also scored by instance: see `score_instances`. CPU seconds cover the segmentation stage
alone, on one thread. Stored flow is reused.
"""

import argparse
import time
from dataclasses import replace
from pathlib import Path

import cv2
import numpy as np
from record import format_markdown, write_record

from omni.config import load_config
from omni.evaluation.datasets import load_clips
from omni.io.masks import load_masks
from omni.io.video.source import open_video
from omni.pipeline.preprocessing import prepare
from omni.runtime.threads import torch_threads
from omni.storage.stage import OBJECTS
from scripts.synthetic.clip import SCENES, make_clip

MIN_AREA_FRACTION = 0.01
"""Part of the frame that an object must cover on average to be scored as an instance."""

MIN_MOTION_PX = 0.1
"""Mean distance of an object's true flow from that of a static scene above which it moves."""


def find_moving_objects(segmentation: np.ndarray, flow: np.ndarray) -> list[int]:
    """List the objects whose exact flow leaves the epipolar lines of the background.

    Args:
        segmentation: (T, H, W) true labels; the background is 0.
        flow: (T - 1, H, W, 2) true flow to the next frame, in pixels.
    """
    start = np.dstack(list(np.indices(flow.shape[1:3], np.float32)[::-1]))
    distances = np.linalg.norm(flow.astype(np.float32), axis=-1)
    for t, end in enumerate(start + flow):
        background = segmentation[t] == 0
        if distances[t][background].max() > MIN_MOTION_PX:  # a camera at rest has no epipole
            matrix = cv2.findFundamentalMat(start[background], end[background], cv2.FM_8POINT)[0]
            lines = cv2.computeCorrespondEpilines(start.reshape(-1, 2), 1, matrix)
            lines = lines.reshape(*background.shape, 3)
            distances[t] = abs((lines[..., :2] * end).sum(-1) + lines[..., 2])
    labels = segmentation[:-1]
    objects = np.unique(labels[labels > 0]).tolist()
    return [k for k in objects if distances[labels == k].mean() > MIN_MOTION_PX]


def score_instances(
    labels: np.ndarray, truth: np.ndarray, moving: list[int], limit: int
) -> dict[str, int]:
    """Count the true objects that cover 1% of the frame and have a label of their own.

    A label is an object's own if their IoU over the whole clip exceeds 0.5, which no second object
    can also reach.

    Args:
        labels: (T, H, W) automatic labels; the background is 0.
        truth: (T, H, W) true labels; the background is 0.
        moving: True labels of the objects that move.
        limit: Largest number of moving objects that is counted.

    Returns:
        The numbers of `moving` objects, of those with their `own label`, and of static objects
        that are mostly labeled (`static labeled`).
    """
    large = [k for k in np.unique(truth[truth > 0]) if (truth == k).mean() >= MIN_AREA_FRACTION]
    found = [labels == label for label in np.unique(labels[labels > 0])]
    objects = [truth == k for k in large if k in moving]
    own = sum(any((a & b).sum() > 0.5 * (a | b).sum() for b in found) for a in objects)
    static = sum((labels[truth == k] > 0).mean() > 0.5 for k in large if k not in moving)
    return {
        "moving": min(len(objects), limit),
        "own label": min(own, limit),
        "static labeled": int(static),
    }


def score_clip(clip: Path, run: Path, preset: str) -> dict[str, object]:
    """Segment a clip again in the folder `run`, and return its row of results."""
    is_synthetic = clip.suffix == ".npz"
    folder = (
        next(iter(load_clips([clip], run.parent / "_clips"))).frames.parent
        if is_synthetic
        else clip
    )
    video, config = open_video(folder / "frames"), load_config(preset, ["objects.provider=sam2"])
    prepare(video, run, load_config(preset, ["flow.workers=1", "objects.provider=none"]))
    start = time.process_time()
    labels = prepare(video, run, replace(config, effort="full"), last=OBJECTS).objects
    seconds, instances = time.process_time() - start, {}
    masks = load_masks(folder / "masks", video) if (folder / "masks").is_dir() else {}
    if is_synthetic:
        with np.load(clip) as arrays:
            truth = arrays["segmentation"]
            moving = find_moving_objects(truth, arrays["flow_fwd"])
        masks = dict(enumerate(np.isin(truth, moving)))
        size, nearest = video.size[::-1], cv2.INTER_NEAREST_EXACT
        resized = np.stack([cv2.resize(frame, size, interpolation=nearest) for frame in labels])
        instances = score_instances(resized, truth, moving, config.objects.limit)
    scores = []
    for t in masks or range(len(labels)):
        found = cv2.resize((labels[t] > 0).astype(np.float32), video.size[::-1]) > 0.5
        true = masks.get(t, 0) > 0
        scores.append((found & true).sum() / union if (union := (found | true).sum()) else 1.0)
    return {
        "clip": clip.stem if is_synthetic else clip.name,
        "IoU": round(float(np.mean(scores)), 3),
        "objects": int(np.count_nonzero(np.unique(labels))),
        "CPU seconds": round(seconds, 1),
        **instances,
    }


def main() -> None:
    """Score the clips on the command line, write the results and print them as a table."""
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("clips", type=Path, nargs="*", help="clip folders or .npz files")
    parser.add_argument("--scenes", nargs="+", choices=SCENES, default=[], help="scenes to render")
    parser.add_argument("--config", default="cpu", help="preset or settings file")
    parser.add_argument("--runs", type=Path, required=True, help="parent of the run folders")
    parser.add_argument("-o", "--output", type=Path, required=True, help="JSON file to write")
    options = parser.parse_args()
    clips = [*options.clips, *(options.runs / f"{scene}.npz" for scene in options.scenes)]
    if not clips:
        parser.error("give at least one clip or scene")
    options.runs.mkdir(parents=True, exist_ok=True)
    for path in clips[len(options.clips) :]:
        if not path.exists():
            make_clip(path.stem).save_clip(path)
    cv2.setNumThreads(1)
    with torch_threads(1):
        rows = [
            score_clip(c, options.runs / c.name.removesuffix(".npz"), options.config) for c in clips
        ]
    columns = [name for name in rows[0] if all(name in row for row in rows)]
    mean = {name: round(float(np.mean([row[name] for row in rows])), 3) for name in columns[1:]}
    write_record(options.output, rows, mean=mean)
    table = [[row[name] for name in columns] for row in rows]
    print(format_markdown(columns, [*table, ["mean", *mean.values()]]))


if __name__ == "__main__":
    main()
