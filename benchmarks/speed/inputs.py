"""Generate the inputs: `python -m benchmarks.speed.inputs FOLDER FRAMES HEIGHT WIDTH`.

The small clip is the first tenth of the large one, so both move equally fast. `values.json` gives
the placeholders of `cases` for each size, and is written last.
"""

import json
import sys
from dataclasses import replace
from pathlib import Path

import cv2
import numpy as np

from omni import Tracks
from omni.io.images.encoding import write_png
from omni.io.masks import write_labels
from omni.io.video.writing import write_video
from omni.runtime.files import write_atomic
from scripts.synthetic.clip import SyntheticClip, make_clip

SMALL_QUERIES = 200
GRID_STRIDES_PX = 19, 6
"""Spacings of two grids, of which the second has ten times the points."""


def write_inputs(clip: SyntheticClip, folder: Path, num_queries: int) -> dict[str, object]:
    """Write the files of one size, and return their paths and a point on the first object."""
    names = {
        "video": "clip.mp4",
        "truth": "truth.npz",
        "masks": "masks",
        "paint": "paint.png",
        "queries": "queries.npz",
        "tracks": "tracks.npz",
    }
    paths = {key: folder / name for key, name in names.items()}
    paths["masks"].mkdir(parents=True, exist_ok=True)
    write_video(paths["video"], clip.video, 24.0)
    clip.save_clip(paths["truth"])
    Tracks.load(paths["truth"], size=clip.size).save(paths["tracks"])
    for t, labels in enumerate(clip.segmentation):
        write_labels(paths["masks"] / f"{t:05d}.png", labels)

    height, width = clip.size
    layer = np.zeros((height, width, 4), np.uint8)
    layer[height // 4 : height // 2, width // 4 : width // 2] = 255
    write_png(paths["paint"], layer)
    queries = np.random.default_rng(0).random((num_queries, 3)) * (0, height, width)
    np.savez(paths["queries"], query_points=queries)

    depth = cv2.distanceTransform(np.uint8(clip.segmentation[0] == 1), cv2.DIST_L2, 3)
    y, x = np.unravel_index(depth.argmax(), depth.shape)
    return {key: str(path) for key, path in paths.items()} | {"click": f"0,{y},{x}"}


def main(folder: Path, frames: int, height: int, width: int) -> None:
    """Write the inputs of both sizes, of which the small one has `frames` frames."""
    large = make_clip("demo", 10 * frames, (height, width))
    small = replace(large, video=large.video[:frames])
    values = [
        write_inputs(small, folder / "small", SMALL_QUERIES),
        write_inputs(large, folder / "large", 10 * SMALL_QUERIES),
    ]
    for entries, stride in zip(values, GRID_STRIDES_PX, strict=True):
        entries["stride"] = stride
    write_atomic(folder / "values.json", json.dumps(values).encode())


if __name__ == "__main__":
    main(Path(sys.argv[1]), *map(int, sys.argv[2:]))
