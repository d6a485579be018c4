"""Accuracy of dense answers, from coarse to fine, beside the exact read-out and chains alone.

    python benchmarks/dense.py --data ../shared/data/synthetic/dev --config cpu

Scores the 4,096 `dense_tracks` of each clip, every fourth pixel of its first frame, and those of
them within 8 px of another segment. `cpu_ms` is the processor time for one of these points, without
the anchors, whose time comes on top.
"""

import argparse
import dataclasses
import time
from collections.abc import Iterator

import cv2
import numpy as np
from runner import Row, compare, fitted

from omni.config import Config
from omni.evaluation.datasets import Clip
from omni.evaluation.metrics import evaluate
from omni.evaluation.truth import Truth
from omni.runtime.files import read_arrays
from omni.tracking.predictor import Reader

BORDER = 8.0
"""Pixels from another segment within which a point counts as near a motion border."""

MEASURES = ("AJ", "delta_avg", "OA")


def score(clip: Clip, config: Config, options: argparse.Namespace) -> Iterator[Row]:
    """Scores of the three ways on all dense points of a clip, and on those near borders."""
    names = ("dense_query", "dense_tracks", "dense_visible", "segmentation")
    points, tracks, visible, segments = (read_arrays(clip.source, names)[n] for n in names)
    points, annotated = points.astype(np.float32), np.ones(visible.shape, bool)
    truth = dataclasses.replace(
        clip.truth, query_points=points, tracks=tracks, visible=visible, annotated=annotated
    )
    near, run = near_border(segments[0], points), fitted(clip, options.runs, config)
    readers: dict[str, Reader] = {
        "coarse to fine": run.dense_reader(0),
        "exact": run.reader,
        "chains": Reader(run.store, None, config.output.chunk),
    }
    for name, reader in readers.items():
        start = time.process_time()
        found = reader.tracks(points)
        row: Row = {"answer": name, "cpu_ms": 1000 * (time.process_time() - start) / len(points)}
        for rows, place in ((slice(None), ""), (near, " near")):
            scores = evaluate(found.subset(rows), subset(truth, rows), "given")
            row |= {measure + place: scores[measure] for measure in MEASURES}
        yield row


def subset(truth: Truth, rows: slice | np.ndarray) -> Truth:
    """The ground truth of some of the points."""
    names = ("query_points", "tracks", "visible", "annotated")
    return dataclasses.replace(truth, **{name: getattr(truth, name)[rows] for name in names})


def near_border(segments: np.ndarray, points: np.ndarray) -> np.ndarray:
    """`(N,)` bool: queries (N, 3) t y x within BORDER of another segment of the frame (h, w)."""
    border = np.zeros(segments.shape, bool)
    border[:, 1:] |= segments[:, 1:] != segments[:, :-1]
    border[1:] |= segments[1:] != segments[:-1]
    distance = cv2.distanceTransform((~border).astype(np.uint8), cv2.DIST_L2, 5)
    row, column = points[:, 1:].astype(int).T
    return distance[row, column] < BORDER


if __name__ == "__main__":
    columns = (*MEASURES, *(f"{measure} near" for measure in MEASURES), "cpu_ms")
    compare(__doc__, score, ("answer",), columns, config="cpu")
