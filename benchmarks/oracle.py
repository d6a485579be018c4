"""Where positions are lost: the tracks shipped beside their candidates and the best of them.

    python benchmarks/oracle.py --data ../shared/data/real --config cpu -o oracle.json

An oracle picks, by the truth, the best candidate in every frame: no selection among the same
candidates can be better. Scores are delta_avg, or delta_seg for annotated joints, by the number of
frames from the query. What is wrong (beyond 4 px at 256 x 256, or delta_seg's distance) is absent
from the candidates, among them and not selected, or selected and smoothed away.
"""

import argparse
from collections.abc import Iterator

import numpy as np
from runner import Row, compare, fitted

from omni.config import Config
from omni.evaluation.datasets import Clip
from omni.evaluation.metrics import DISTANCES, scored_frames
from omni.evaluation.truth import Truth
from omni.geometry.coords import rescale
from omni.tracking.selection.candidates import NODE, SOURCES

OLDEST = 10**6
AGES = ((1, 8), (9, 24), (25, OLDEST), (1, OLDEST))
"""Groups of frames by their distance from the query; the last is all of them."""
WRONG = 4.0
"""Pixels at 256 x 256 beyond which a position is wrong, where points are no joints."""
SMALL = (256, 256)


def score(clip: Clip, config: Config, options: argparse.Namespace) -> Iterator[Row]:
    """A row for each group of AGES."""
    truth, reader = clip.truth, fitted(clip, options.runs, config).reader
    points = truth.query_points
    frames = np.rint(points[:, 0]).astype(int)
    final = rescale(reader.tracks(points).tracks, reader.video_size, truth.size)
    done, parts = 0, []
    for candidates, features in reader.candidates(points):
        some = slice(done, done := done + len(features))
        selected = reader.network.select(candidates, features)
        every = np.concatenate([candidates.xy, selected.xy[:, :, None]], 2)
        every, source = every.transpose(2, 0, 1, 3), candidates.source
        every = np.concatenate([rescale(every, reader.size, truth.size), final[None, some]])
        parts.append(distances(truth, every, some))
    away = np.concatenate(parts, axis=1)
    hits, right = within(truth, away)
    columns = {
        "ours": hits[-1],
        **{SOURCES[k]: hits[:-2][source == k].max(0) for k in range(NODE + 1)},
        "best of all": hits[:-2].max(0),
        "absent": ~right[:-2].any(0) & ~right[-1],
        "not selected": right[:-2].any(0) & ~right[-2] & ~right[-1],
        "smoothed away": right[-2] & ~right[-1],
    }
    age = np.abs(np.arange(away.shape[2]) - frames[:, None])
    scored = scored_frames(points, away.shape[2], "given") & truth.known
    if truth.mask_area is not None:
        scored &= truth.mask_area > 0
    for first, last in AGES:
        chosen = scored & (age >= first) & (age <= last)
        row: Row = {"frames": f"{first} to {last if last < OLDEST else 'end'}"}
        row["entries"] = int(chosen.sum())
        yield row | {
            name: float(values[chosen].mean()) if chosen.any() else None
            for name, values in columns.items()
        }


def distances(truth: Truth, xy: np.ndarray, rows: slice) -> np.ndarray:
    """Distances (K, n, T) of positions (K, n, T, 2) from the truth, both in pixels of the truth's
    size; in pixels at 256 x 256 where points are no joints.
    """
    true = truth.tracks[rows]
    if truth.mask_area is None:
        xy, true = rescale(xy, truth.size, SMALL), rescale(true, truth.size, SMALL)
    return np.linalg.norm(np.asarray(xy, np.float64) - true, axis=-1)


def within(truth: Truth, away: np.ndarray) -> tuple[np.ndarray, np.ndarray]:
    """Scores (K, N, T) in 0 to 1 of distances, and whether each is right."""
    if truth.mask_area is not None:
        right = away < 0.2 * np.sqrt(np.maximum(truth.mask_area, 0))
        return right.astype(np.float64), right
    return np.mean([away < limit for limit in DISTANCES], axis=0), away < WRONG


if __name__ == "__main__":
    lost = ("absent", "not selected", "smoothed away")
    compare(
        __doc__, score, ("frames",), ("entries", "ours", *SOURCES[: NODE + 1], "best of all", *lost)
    )
