"""What corrections by hand are worth.

    python benchmarks/pins.py --data ../shared/data/synthetic/dev --config cpu -o pins.json

`worst`: one true position for each of the five worst tracks of a clip, where it is farthest off
while visible. `first worst`: the same for those that were worst before 2026-12-21, when tracks were
selected in another way. Delta is the share of the distances 1 to 16 px, at 256 x 256, within which
visible positions lie.

`60 on a grid`: pins by doubt on tracks of every eighth pixel of the first frame, with neighbours.
`worse` and `better` are the shares of other tracks that lose or gain.

With `--counts 5 20 100`, that many pins are placed, at random or by doubt, as the page proposes
them; `wrong` is then the share of visible positions that are more than 6 px off. `places` is how
many were looked at for that: where a point is hidden it cannot be pinned.
"""

import argparse
from collections.abc import Iterator, Sequence
from dataclasses import replace

import numpy as np
from runner import Row, compare, fitted

from omni.config import Config
from omni.core.tracks import Tracks
from omni.evaluation.datasets import Clip
from omni.evaluation.metrics import DISTANCES
from omni.evaluation.truth import Truth
from omni.geometry.coords import rescale
from omni.runtime.files import read_arrays
from omni.tracking.corrections import Corrections, Edit, doubt
from omni.tracking.predictor import Reader

PINS = 5
SMALL = (256, 256)
ON_GRID = 60

DRAWS = 5

WRONG = 6.0
"""Pixels at 256 x 256."""

FIRST_WORST = {
    "curtain": (233, 231, 221, 115, 45),
    "dash": (104, 120, 255, 160, 209),
    "fence": (137, 193, 131, 208, 81),
    "stack": (26, 24, 13, 15, 106),
    "tumble": (201, 82, 136, 93, 7),
}
"""Rows of the truth, as commit 2d23ba7 tracked them."""

OTHERS = ("largest loss of others", "mean change of others", "worse", "better")
COLUMNS = ("before", "after", *OTHERS, "wrong", "places")


def main(arguments: Sequence[str] | None = None) -> None:
    """Pin, read out again, print the table and write the JSON."""

    def add_options(parser: argparse.ArgumentParser) -> None:
        parser.add_argument("--counts", type=int, nargs="*", default=[], help="of pins one by one")

    compare(__doc__, score, ("pins",), COLUMNS, arguments, add_options=add_options)


def score(clip: Clip, config: Config, options: argparse.Namespace) -> Iterator[Row]:
    """What the pinned tracks gain, and what happens to the others."""
    reader, truth = fitted(clip, options.runs, config).reader, clip.truth
    before = reader.tracks(truth.query_points)
    scores, error = deltas(before, truth)
    worst = np.argsort(np.nan_to_num(scores, nan=np.inf))[:PINS]
    for name, rows in (("worst", worst), ("first worst", FIRST_WORST.get(clip.name, ()))):
        if not len(rows):
            continue
        places = [(n, int(np.nanargmax(error[n]))) for n in rows]
        yield {"pins": name} | corrected(reader, before, truth, places)
    yield {"pins": "60 on a grid"} | on_a_grid(reader, clip)
    if options.counts:
        yield {"pins": "none", "wrong": wrong(error)}
        yield from at_random(reader, before, truth, options.counts)
        yield from by_doubt(reader, before, truth, options.counts)


def corrected(
    reader: Reader, before: Tracks, truth: Truth, places: Sequence[tuple[int, int]]
) -> Row:
    """What pins in some frames of some tracks bring them, and the others."""
    scores, (rows, _) = deltas(before, truth)[0], np.transpose(places)
    reader.corrections = Corrections([pin(truth, *place) for place in places])
    after = deltas(reader.correct(before), truth)[0]
    change = np.delete(after - scores, rows)
    worse, better = (float((sign * change > 1e-6).mean()) for sign in (-1, 1))
    others = -np.nanmin(change), np.nanmean(change), worse, better
    found = np.nanmean(scores[rows]), np.nanmean(after[rows]), *others
    return dict(zip(COLUMNS, map(float, found), strict=False))


def on_a_grid(reader: Reader, clip: Clip) -> Row:
    """Pins by doubt, one a track, among tracks that lie close together."""
    names = ("dense_query", "dense_tracks", "dense_visible")
    data = read_arrays(clip.source, names)
    side = round(np.sqrt(len(data["dense_query"])))
    rows = np.arange(side**2).reshape(side, side)[::2, ::2].ravel()
    points, tracks, visible = (data[name][rows] for name in names)
    truth = replace(
        clip.truth,
        query_points=points.astype(np.float32),
        tracks=tracks,
        visible=visible,
        annotated=np.ones(visible.shape, bool),
    )
    reader.corrections = Corrections()
    before = reader.tracks(truth.query_points)
    most = doubt(before) * truth.known
    worst = np.argsort(-most.max(1))[: min(ON_GRID, len(rows) // 4)]
    return corrected(reader, before, truth, [(n, int(most[n].argmax())) for n in worst])


def at_random(reader: Reader, before: Tracks, truth: Truth, counts: Sequence[int]) -> Iterator[Row]:
    """The share of wrong positions after so many pins, in the mean of several draws."""
    shares = []
    for seed in range(DRAWS):
        places = np.random.default_rng(seed).permutation(np.argwhere(truth.known))
        edits = [pin(truth, *place) for place in places[: max(counts)]]
        shares.append([wrong_after(edits[:count], reader, before, truth)[0] for count in counts])
    for count, share in zip(counts, np.mean(shares, 0).tolist(), strict=True):
        yield {"pins": f"{count} at random", "wrong": share}


def by_doubt(reader: Reader, before: Tracks, truth: Truth, counts: Sequence[int]) -> Iterator[Row]:
    """The same, where the page leads. A point that is hidden there cannot be pinned: whoever looks
    says from when to when it is hidden, and goes on.
    """
    edits, tracks, pins = list[Edit](), before, 0
    while pins < max(counts):
        most = doubt(tracks)
        n, frame = np.unravel_index(most.argmax(), most.shape)
        if truth.known[n, frame]:
            edits.append(pin(truth, n, frame))
            pins += 1
        else:
            seen = np.flatnonzero(truth.known[n])
            first, last = max(seen[seen < frame], default=-1), min(seen[seen > frame], default=0)
            query = tuple(truth.query_points[n].tolist())
            edits.append(Edit("hide", query, int(first) + 1, int(last) - 1 if last else 10**6))
        share, tracks = wrong_after(edits, reader, before, truth)
        if edits[-1].kind == "pin" and pins in counts:
            yield {"pins": f"{pins} by doubt", "wrong": share, "places": len(edits)}


def wrong_after(
    edits: Sequence[Edit], reader: Reader, before: Tracks, truth: Truth
) -> tuple[float, Tracks]:
    """The share of wrong positions after some corrections, and the tracks with them."""
    reader.corrections = replace(reader.corrections, edits=edits)
    tracks = reader.correct(before)
    return wrong(deltas(tracks, truth)[1]), tracks


def wrong(error: np.ndarray) -> float:
    """The share of errors (N, T) that are too large, of those that are known."""
    return float((error[np.isfinite(error)] > WRONG).mean())


def deltas(tracks: Tracks, truth: Truth) -> tuple[np.ndarray, np.ndarray]:
    """Delta of each track, and the errors (N, T), NaN where hidden or given."""
    places = [rescale(one.tracks, one.size, SMALL) for one in (tracks, truth)]
    error = np.linalg.norm(places[0] - places[1], axis=-1)
    frames = np.rint(truth.query_points[:, 0]).astype(int)
    scored = truth.known.copy()
    scored[np.arange(len(frames)), frames] = False
    error = np.where(scored, error, np.nan)
    hits = np.mean([error < distance for distance in DISTANCES], axis=0)
    with np.errstate(invalid="ignore"):
        return np.where(scored, hits, 0).sum(1) / scored.sum(1), error


def pin(truth: Truth, track: int, frame: int) -> Edit:
    """The true position of a track in a frame, as an edit."""
    x, y = truth.tracks[track, frame].tolist()
    return Edit("pin", tuple(truth.query_points[track].tolist()), int(frame), x=x, y=y)


if __name__ == "__main__":
    main()
