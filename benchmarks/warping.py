"""Where each pixel of a frame lies in another one, against exact truth, beside the read-out.

    python benchmarks/warping.py --config cpu -o warping.json

Pixels of four frames are looked for in the middle one. *Seen* is the IoU of those that it shows;
*within 1 px* the share of them that are found so well. `Reader.tracks` answers every 5th row and
column, at a hundred times the cost. *Speckles* are separate parts of less than 12 pixels in what is
seen or not seen of a frame.
"""

import argparse
from collections.abc import Iterator

import cv2
import numpy as np
from painting import SCENES
from runner import FRAMES, SIZE, Row, compare, fitted

from omni.config import Config
from omni.evaluation.datasets import Clip
from omni.geometry.coords import grid_queries, length

TARGETS, SOURCE = (0, FRAMES // 4, 3 * FRAMES // 4, FRAMES - 1), FRAMES // 2
STEP, SPECKLE = 5, 12


def score(clip: Clip, config: Config, options: argparse.Namespace) -> Iterator[Row]:
    """A row for each target and both ways."""
    run = fitted(clip, options.runs, config)
    warper = run.warper([SOURCE])
    for target in TARGETS:
        true_xy, true = clip.scene.warp(target, SOURCE)
        warp = warper.warp(target, SOURCE)
        seen, queries = warp.coverage > 0.5, grid_queries(SIZE, target, STEP)
        some = tuple(queries[:, 1:].astype(int).T)
        tracks = run.reader.tracks(queries, np.array([SOURCE]))
        found = {
            "warp": (warp.xy[some], seen[some]),
            "read-out": (tracks.tracks[:, 0], tracks.visible[:, 0]),
        }
        for method, answer in found.items():
            row = {"t": target, "method": method, **scores(*answer, true_xy[some], true[some])}
            yield row | ({"speckles": speckles(seen)} if method == "warp" else {})


def scores(
    xy: np.ndarray, visible: np.ndarray, true_xy: np.ndarray, true: np.ndarray
) -> dict[str, float]:
    """IoU of what is seen, and the share of that within 1 px, of N pixels."""
    near = length(xy[true] - true_xy[true]) < 1
    seen = float((visible & true).sum() / (visible | true).sum())
    return {"seen": seen, "within 1 px": float(near.mean())}


def speckles(seen: np.ndarray) -> int:
    """How many small separate parts (H, W) bool has, of both values."""
    parts = (cv2.connectedComponentsWithStats(each.astype(np.uint8))[2] for each in (seen, ~seen))
    return sum(int((stats[1:, cv2.CC_STAT_AREA] < SPECKLE).sum()) for stats in parts)


if __name__ == "__main__":
    columns = ("seen", "within 1 px", "speckles")
    compare(__doc__, score, ("method",), columns, config="cpu", scenes=SCENES)
