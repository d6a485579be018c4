"""How well named points of one video are found in another one of the same thing.

    python benchmarks/points.py --data ../shared/data/real --config cpu -o points.json

Each clip with named points is cut into parts, which count as videos of their own. The points are
placed in one part, by the truth, and found in the other. `found` is the share of them that lie
within a fifth of the thing's size where they are placed; `after` the same share over all other
annotated frames of that part once they were corrected there, and `asked` that of tracks asked from
the true positions.
"""

import argparse
from collections.abc import Iterator, Sequence
from itertools import permutations
from pathlib import Path

import numpy as np
from runner import Row, compare

from omni.config import Config, load_config
from omni.evaluation.datasets import Clip
from omni.pipeline.edit_log import Edits
from omni.pipeline.run import load
from omni.pipeline.stages import preprocess_video
from omni.runtime.files import read_arrays
from omni.storage.store import Store
from omni.tasks.keypoints import find_points
from omni.tracking.corrections import Edit

PARTS = {
    "horsejump-high": ((0, 17), (33, 50)),
    "camel": ((0, 45), (45, 90)),
    "dog": ((0, 30), (30, 60)),
}
"""First frame of each part, and the one after its last."""

WITHIN = 0.2

COLUMNS = ("points", "found", "after", "asked")


def main(arguments: Sequence[str] | None = None) -> None:
    """Find, correct, print the table and write the JSON."""
    compare(__doc__, score, ("from", "to"), COLUMNS, arguments)


def score(clip: Clip, config: Config, options: argparse.Namespace) -> Iterator[Row]:
    """The points of each part in the other."""
    for spans in permutations(PARTS.get(clip.name, ()), 2):
        folders = [part(clip, config, options, span) for span in spans]
        for folder in folders:
            (folder / "edits.json").unlink(missing_ok=True)
        names = (f"{first}-{last - 1}" for first, last in spans)
        yield dict(zip(("from", "to"), names, strict=True)) | transferred(clip, spans, folders)


def transferred(clip: Clip, spans: Sequence[tuple[int, int]], folders: Sequence[Path]) -> Row:
    """Place the points in the first part, find them in the second, and correct them there."""
    truth, (source, target) = clip.truth, (slice(*span) for span in spans)
    first = int(truth.known[:, source].sum(0).argmax())
    rows = np.flatnonzero(truth.known[:, source][:, first])
    places = queries(truth.tracks[rows, source][:, first], first)
    named = (Edit("name", place, text=str(n)) for n, place in zip(rows, places, strict=True))
    Edits(folders[0]).add(*named)
    known, xy = truth.known[rows, target], truth.tracks[rows, target]
    within = WITHIN * np.sqrt(read_arrays(clip.source / "truth.npz", ())["mask_area"][target])
    annotated = np.flatnonzero(known.any(0))
    found = np.array([e.query for e, _ in find_points(folders[1], folders[0], annotated)])
    run, frame = load(folders[1]), int(found[0, 0])

    def share(points: np.ndarray, frames: np.ndarray) -> float:
        """Of the positions that are known, those near the truth."""
        away = np.linalg.norm(run.tracks(points).tracks[:, frames] - xy[:, frames], axis=-1)
        return float((away < within[frames])[known[:, frames]].mean())

    others, true = annotated[annotated != frame], np.array(queries(xy[:, frame], frame))
    row = {"points": len(rows) / 100, "found": share(found, np.array([frame]))}
    row["asked"] = share(np.where(known[:, [frame]], true, found), others)
    pins = zip(found.tolist(), true.tolist(), known[:, frame], strict=True)
    run.edits.add(*(Edit("pin", tuple(q), frame, x=x, y=y) for q, (_, y, x), seen in pins if seen))
    return row | {"after": share(found, others)}


def queries(xy: np.ndarray, frame: int) -> list[tuple[float, float, float]]:
    """Positions (N, 2) of a frame as t, y, x."""
    return [(float(frame), y, x) for x, y in xy.tolist()]


def part(clip: Clip, config: Config, options: argparse.Namespace, span: tuple[int, int]) -> Path:
    """The run of a part of a clip, made once."""
    folder = options.runs / f"{clip.name}-{span[0]}-{span[1]}"
    if not Store(folder).has("evidence"):
        settings = load_config(config, [f"data.start={span[0]}", f"data.stop={span[1]}"])
        preprocess_video(clip.frames, folder, settings)
    return folder


if __name__ == "__main__":
    main()
