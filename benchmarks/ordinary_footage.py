"""Score the default settings on ordinary footage whose motion a shortcut can discard.

    python benchmarks/ordinary_footage.py --runs runs/ordinary --clips shutter_freeze

A visible position is *followed* within 3 px, and *wrong* beyond both 3 px and 4 sigma. A clip
passes with at most 10% wrong, and 75% followed both on a grid and at strong corners. On `dark_wall`
and `dappled_light`, corners suffice. The exit code is 1 if a clip fails.
"""

import argparse
import sys
from pathlib import Path
from typing import NamedTuple

import numpy as np
from record import format_markdown, write_record

import omni
from scripts.synthetic.ordinary_footage import CLIPS, JudgedClip, make_judged_clip

TOLERANCE_PX = 3.0
"""Error up to which a visible position is followed."""
MAX_ERROR_SIGMAS = 4.0
"""Error, in multiples of sigma, beyond which a visible position that is not followed is wrong."""
MAX_WRONG_FRACTION = 0.1
"""Fraction of the judged positions that may be wrong."""
MIN_FOLLOWED_FRACTION = 0.75
"""Fraction of the controls, and of the judged positions, that must be followed."""
DOUBTFUL_CLIPS = "dappled_light", "dark_wall"
"""Clips on whose judged points a large sigma, or "not visible", is good enough."""


class Scores(NamedTuple):
    """Fractions of the judged positions, and the followed fraction of the controls."""

    followed: float
    wrong: float
    not_visible: float
    controls_followed: float


def main() -> int:
    """Render, track and score the clips, print the scores in percent, and return the exit code."""
    options = parse_arguments()
    rows = []
    for name in options.clips:
        clip = make_judged_clip(name)
        run = omni.optimize(
            clip.video,
            options.runs / name,
            config="cpu",
            overrides=options.set,
            queries=clip.query_points,
            previews=False,
        )
        scores = score_clip(clip, omni.Tracks.load(run.paths.tracks))
        rows.append({"clip": name, **scores._asdict(), "passes": passes(name, scores)})
        print(rows[-1], file=sys.stderr, flush=True)

    lines = [
        [row["clip"], *(f"{100 * row[name]:.1f}" for name in Scores._fields), row["passes"]]
        for row in rows
    ]
    print(format_markdown([name.replace("_", " ") for name in rows[0]], lines))
    if options.out:
        write_record(options.out, rows)
    return int(not all(row["passes"] for row in rows))


def parse_arguments() -> argparse.Namespace:
    """Parse the command line, or exit with code 2."""
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    add = parser.add_argument
    add("--clips", nargs="+", choices=CLIPS, default=list(CLIPS), help="clips to run")
    add("--runs", type=Path, default=Path("runs/ordinary"), help="folder of the runs")
    add("--set", action="append", default=[], metavar="KEY=VALUE", help="try another setting")
    add("-o", "--out", type=Path, help="JSON to write")
    return parser.parse_args()


def score_clip(clip: JudgedClip, found: omni.Tracks) -> Scores:
    """Score the tracks that were found for the queries of a clip."""
    error = np.linalg.norm(found.tracks - clip.tracks, axis=-1)
    is_followed = found.visible & (error <= TOLERANCE_PX)
    is_wrong = found.visible & ~is_followed & (error > MAX_ERROR_SIGMAS * found.sigma)
    controls = clip.counts & clip.is_control[:, None]
    judged = clip.counts & ~controls
    return Scores(
        followed=float(is_followed[judged].mean()),
        wrong=float(is_wrong[judged].mean()),
        not_visible=float((~found.visible)[judged].mean()),
        controls_followed=float(is_followed[controls].mean()),
    )


def passes(name: str, scores: Scores) -> bool:
    """Return whether the scores of the clip `name` are good enough."""
    return (
        scores.wrong <= MAX_WRONG_FRACTION
        and scores.controls_followed >= MIN_FOLLOWED_FRACTION
        and (scores.followed >= MIN_FOLLOWED_FRACTION or name in DOUBTFUL_CLIPS)
    )


if __name__ == "__main__":
    try:
        sys.exit(main())
    except omni.OmniError as error:
        sys.exit(f"ordinary_footage: {error}")
