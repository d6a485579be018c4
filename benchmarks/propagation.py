"""Labels of one frame, or of three, on all others: mean IoU on clips whose masks are known.

    python benchmarks/propagation.py --data ../shared/data/real --config cpu -o propagation.json

A clip is a folder with frames/, truth.npz and masks/. Every thing in the masks is one label.
Annotated are the first frame, then the first, the middle and the last. Seconds are those of a
frame.
"""

import argparse
import time
from collections.abc import Iterator

import numpy as np
from runner import Row, compare, prepared

from omni.config import Config
from omni.evaluation.datasets import Clip
from omni.io.masks import load_masks
from omni.pipeline.run import preprocessed_run


def score(clip: Clip, config: Config, options: argparse.Namespace) -> Iterator[Row]:
    """Mean and least IoU over the frames that are not annotated, and the seconds of one."""
    if not (clip.source / "masks").is_dir():
        return
    run = preprocessed_run(prepared(clip, options.runs, config))
    truth = load_masks(clip.source / "masks", run.video)
    last = len(run.video) - 1
    for annotated in ([0], [0, last // 2, last]):
        # What an earlier command has found would take no time.
        (run.folder / "followed.npz").unlink(missing_ok=True)
        start = time.monotonic()
        labels = list(run.propagate({t: truth[t] for t in annotated}))
        seconds = (time.monotonic() - start) / len(labels)
        scored = [t for t in range(0, len(labels), options.step) if t not in annotated]
        ious = [_iou(labels[t] > 0, truth[t] > 0) for t in scored]
        yield {
            "annotated": len(annotated),
            "IoU": float(np.mean(ious)),
            "least IoU": min(ious),
            "seconds": seconds,
        }


def _iou(found: np.ndarray, true: np.ndarray) -> float:
    return float((found & true).sum() / max(1, (found | true).sum()))


def add_options(parser: argparse.ArgumentParser) -> None:
    """Which frames are scored."""
    parser.add_argument("--step", type=int, default=4, help="of the frames that are scored")


if __name__ == "__main__":
    columns = ("IoU", "least IoU", "seconds")
    compare(__doc__, score, ("annotated",), columns, config="cpu", add_options=add_options)
