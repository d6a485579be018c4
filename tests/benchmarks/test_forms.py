"""`benchmarks/footage.py`: the truth of a clip stays true in every form of it."""

import runpy
import sys
from pathlib import Path

import numpy as np
import pytest

from omni.evaluation.synthetic.clip import make_clip
from omni.evaluation.truth import load_truth
from omni.runtime.files import read_arrays

SCRIPT = Path(__file__).resolve().parents[2] / "benchmarks" / "footage.py"
pytestmark = pytest.mark.slow
MOVED = "cutaway-of-4 something every-4th every-3rd shaken logo bars upright half twice".split()


@pytest.fixture(scope="module")
def forms(tmp_path_factory):
    """The paths of all forms of one clip."""
    folder = tmp_path_factory.mktemp("forms")
    make_clip("demo", 24, (120, 160)).save_clip(folder / "clip.npz", points=300)
    before, sys.argv = sys.argv, ["", str(folder / "clip.npz"), "-o", str(folder / "out")]
    try:
        runpy.run_path(str(SCRIPT), run_name="__main__")
    finally:
        sys.argv = before
    return sorted((folder / "out").iterdir())


def change_of_colour(path):
    """Median grey levels by which points that are seen differ from their queries, and by which they
    differ from the queries of others.
    """
    truth, video = load_truth(path), read_arrays(path, ("video",))["video"].astype(int)
    top = np.array(video.shape[2:0:-1]) - 1
    x, y = np.clip(np.nan_to_num(truth.tracks), 0, top).astype(int).transpose(2, 0, 1)
    seen = video[np.arange(len(video)), y, x]
    frame, row, column = truth.query_points.astype(int).T
    asked = video[frame, row, column][:, None]
    return (np.median(np.abs(seen - a).mean(-1)[truth.visible]) for a in (asked, asked[::-1]))


def test_points_keep_their_colour_in_every_form_that_moves_them(forms):
    assert len(forms) == 26
    plain, others = change_of_colour(next(p for p in forms if "as-it-is" in p.name))
    assert others > 3 * plain
    for start in (*MOVED, "after-a-pause", "after-another-shot"):
        path = next(path for path in forms if path.name.startswith(f"clip-{start}"))
        assert next(change_of_colour(path)) < 1.5 * plain + 1, path.name


def test_nothing_is_seen_while_a_clip_is_interrupted(forms):
    for start, count in (("cutaway", 4), ("black-for", 3), ("2-frames", 2)):
        truth = load_truth(next(p for p in forms if p.name.startswith(f"clip-{start}")))
        unseen = ~truth.visible.any(0)
        assert np.flatnonzero(unseen).tolist() == list(range(12, 12 + count))
