"""Score long-range tracking on clips whose ground truth covers their first frames and the last one.

    python benchmarks/full_length.py CLIPS/* --runs runs/full -o full_length.json

A clip is a folder with `frames/` and a `truth.npz`, whose array `annotated` marks the known
positions. Its array `visible_count` has the number of frames in which each point is visible, or -1
for the points that are not known in both the first and the last frame. Fitted runs are reused.

The points that start in the first frame are scored in the last one, pooled over the clips. The
leading frames are scored with strided queries, for comparison with a run on these frames alone.
"""

import argparse
from dataclasses import replace
from pathlib import Path

import numpy as np
from record import format_markdown, write_record

import omni
from omni.evaluation.metrics import THRESHOLDS_PX, evaluate, sample_queries
from omni.evaluation.truth import Truth, load_truth
from omni.pipeline.run import Run
from omni.storage.layout import RunPaths


def track_ends(run: Run, truth: Truth, visible_count: np.ndarray) -> np.ndarray:
    """Track the points with a known end from the first frame.

    Returns:
        (4, N) the error in the last frame, the true and the reported visibility there, and the
        error of the number of visible frames as a fraction of the clip.
    """
    rows, size = visible_count >= 0, np.array(truth.size[::-1])
    xy = truth.tracks[rows, 0].clip(0, size)
    found = run.tracks(np.insert(xy[:, ::-1], 0, 0, axis=1))
    error = np.linalg.norm((found.tracks[:, -1] - truth.tracks[rows, -1]) * 256 / size, axis=-1)
    miscount = (found.visible.sum(1) - visible_count[rows]) / found.visible.shape[1]
    return np.array([error, truth.visible[rows, -1], found.visible[:, -1], miscount])


def score_ends(ends: np.ndarray) -> dict[str, float]:
    """Compute TAP-Vid's metrics, in percent, from a result of `track_ends`."""
    error, visible, reported, miscount = ends[0], ends[1] > 0, ends[2] > 0, ends[3]
    near = visible & (error < np.array(THRESHOLDS_PX)[:, None])
    union = visible.sum() + (reported & ~near).sum(1)
    return {
        "visible ends": int(visible.sum()),
        "reported occluded": int((visible & ~reported).sum()),
        "last AJ": 100 * np.mean((near & reported).sum(1) / union.clip(1)),
        "last delta_avg": 100 * np.mean(near.sum(1) / max(1, visible.sum())),
        "last OA": 100 * np.mean(visible == reported),
        "visible frames off": 100 * np.abs(miscount).mean(),
    }


def score_leading_frames(run: Run, truth: Truth) -> dict[str, float]:
    """Compute the strided AJ, in percent, of both sources in the leading annotated frames."""
    count = int(np.append(truth.annotated.any(0), False).argmin())
    arrays = {name: getattr(truth, name)[:, :count] for name in ("tracks", "visible", "annotated")}
    head = replace(truth, **arrays, timeline=None)
    queries = sample_queries(head, "strided").query_points
    clamped, scores = queries.clip(0, (count - 1, *truth.size)), {}
    for name, source in (("leading AJ", "fused"), ("leading AJ, field", "field")):
        tracks = replace(run.tracks(clamped, np.arange(count), source=source), query_points=queries)
        scores[name] = 100 * evaluate(tracks, head, "strided")["AJ"]
    return scores


def main() -> None:
    """Fit and score the clips on the command line, print a table and write the results."""
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("clips", type=Path, nargs="+", help="clip folders")
    parser.add_argument("--config", default="cpu", help="preset or settings file")
    parser.add_argument("--runs", type=Path, required=True, help="parent of the run folders")
    parser.add_argument("-o", "--output", type=Path, help="JSON file to write")
    options = parser.parse_args()
    ends, leading = {}, {}
    for clip in options.clips:
        folder, truth = options.runs / clip.name, load_truth(clip / "truth.npz")
        if RunPaths(folder).checkpoint.exists():
            run = omni.fit(folder)
        else:
            run = omni.optimize(clip / "frames", folder, config=options.config)
        with np.load(clip / "truth.npz") as arrays:
            ends[clip.name] = track_ends(run, truth, arrays["visible_count"])
        leading[clip.name] = score_leading_frames(run, truth)
    scores = list(leading.values())
    leading["all"] = {name: np.mean([row[name] for row in scores]) for name in scores[0]}
    ends["all"] = np.hstack(list(ends.values()))
    rows = [
        {"clip": name} | {k: round(v, 1) for k, v in (score_ends(ends[name]) | row).items()}
        for name, row in leading.items()
    ]
    print(format_markdown(list(rows[0]), [list(row.values()) for row in rows]))
    if options.output:
        write_record(options.output, rows, config=options.config)


if __name__ == "__main__":
    main()
