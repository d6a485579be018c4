"""Score plain tables under moving shadows, and moving parts that resemble static surfaces.

    python benchmarks/surfaces.py --runs runs/surfaces --clips tabletop belt

The *subject* of a clip is its table, or else its moving part. Queries lie in the first frame, which
is not scored. *Cups right* is the share of the cups' points that end visible and within 4 px, and
*motion kept* is the least-squares factor from true to reported displacements. To score another
checkout, write the clips with `--render-only`, and put that checkout in `PYTHONPATH`.
"""

import argparse
import io
import sys
from pathlib import Path
from typing import NamedTuple

import numpy as np
from record import REPO, format_markdown, write_record

import omni
from benchmarks.accuracy.measures import REFERENCE_ROWS, find_confidently_wrong
from omni.evaluation.metrics import evaluate
from omni.evaluation.truth import Truth, load_truth
from omni.geometry.coords import inside
from omni.runtime.files import make_folder, write_atomic
from omni.runtime.hashing import digest, digest_files
from scripts.synthetic.clip import make_clip

Scores = dict[str, float | None]


class Shape(NamedTuple):
    """The length and the frame size (H, W) of a clip."""

    num_frames: int = 16
    size: tuple[int, int] = (128, 160)


TABLE_CLIPS = dict.fromkeys(("tabletop", "tabletop_moving"), Shape(32, (192, 256)))
"""Scenes whose subject rests."""
MOTION_CLIPS = {
    "belt": Shape(),
    "turntable": Shape(),
    "sheet": Shape(),
    "creep": Shape(num_frames=24),
    "tail": Shape(),
}
"""Scenes whose subject moves in front of a fixed camera."""
CLIPS = TABLE_CLIPS | MOTION_CLIPS
"""All scenes of this benchmark."""

SUBJECT_LABEL = 1
"""Segmentation label of the subject in all of these scenes."""
CUP_LABELS = 2, 3
"""Segmentation labels of the two cups that are swapped on a table."""
NUM_QUERIES = 1024
"""Number of random pixels that are queried anywhere in the frame."""
QUERIES_PER_LABEL = 96
"""Most pixels that are also queried on each label, so that cups and tails have enough."""


def main() -> None:
    """Render, track and score the clips, and print the scores in percent."""
    options = parse_arguments()
    paths = {name: render_clip(name, options.data) for name in options.clips}
    if options.render_only:
        return

    scores = {}
    for name, path in paths.items():
        tracks = track_clip(path, options.runs / name, options.set)
        scores[name] = score_clip(path, tracks)
        print(name, scores[name], file=sys.stderr, flush=True)

    for group in (TABLE_CLIPS, MOTION_CLIPS):
        names = [name for name in group if name in scores]
        if names:
            lines = [[name, *map(_format_percent, scores[name].values())] for name in names]
            print(format_markdown(["clip", *scores[names[0]]], lines), end="\n\n")
    if options.out:
        write_record(options.out, [{"clip": name, **row} for name, row in scores.items()])


def parse_arguments() -> argparse.Namespace:
    """Parse the command line, or exit with code 2."""
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    add = parser.add_argument
    add("--clips", nargs="+", choices=CLIPS, default=list(CLIPS), help="clips to run")
    add("--runs", type=Path, default=Path("runs/surfaces"), help="folder of the runs")
    add("--data", type=Path, default=Path("runs/surfaces/clips"), help="folder of the clips")
    add("--set", action="append", default=[], metavar="KEY=VALUE", help="try another setting")
    add("--render-only", action="store_true", help="write the clips, and stop")
    add("-o", "--out", type=Path, help="JSON to write")
    return parser.parse_args()


def render_clip(name: str, folder: Path) -> Path:
    """Write `NAME.npz` and the frames `NAME.npy` unless they are up to date; return the former.

    Besides the video and its ground truth, the archive has the `segmentation` (T, H, W), the
    `label` (N,) of each query, and the mask `subject` (N,).
    """
    path = folder / f"{name}.npz"
    frames_path = path.with_suffix(".npy")
    num_frames, size = CLIPS[name]
    sources = sorted(REPO.glob("scripts/synthetic/*.py"))
    key = digest(num_frames, size, NUM_QUERIES, QUERIES_PER_LABEL, digest_files(*sources))
    if path.is_file() and frames_path.is_file():
        with np.load(path) as saved:
            if saved.get("key") == key:
                return path

    clip = make_clip(name, num_frames, size)
    y, x = _draw_pixels(clip.segmentation[0])
    labels = clip.segmentation[0, y, x]
    queries = np.column_stack([np.zeros(len(y)), y + 0.5, x + 0.5]).astype(np.float32)
    tracks, visible = clip.track(queries)

    frames = io.BytesIO()
    np.save(frames, clip.video)
    archive = io.BytesIO()
    np.savez(
        archive,
        video=clip.video,
        query_points=queries,
        tracks=tracks.astype(np.float32),
        visible=visible,
        size=size,
        segmentation=clip.segmentation,
        label=labels,
        subject=labels == SUBJECT_LABEL,
        key=key,
    )
    make_folder(folder)
    write_atomic(frames_path, frames.getvalue())
    write_atomic(path, archive.getvalue())
    return path


def track_clip(path: Path, folder: Path, settings: list[str]) -> omni.Tracks:
    """Optimize a rendered clip in a run folder, and track the queries of its ground truth."""
    queries = load_truth(path).query_points
    overrides = ["objects.provider=sam2", *settings]
    omni.optimize(
        path.with_suffix(".npy"),
        folder,
        config="cpu",
        overrides=overrides,
        queries=queries,
        previews=False,
    )
    return omni.Tracks.load(folder / "tracks.npz")


def score_clip(path: Path, found: omni.Tracks) -> Scores:
    """Return the scores of a rendered clip as fractions, which are None if undefined."""
    truth = load_truth(path)
    with np.load(path) as saved:
        is_later = np.arange(truth.visible.shape[1]) > 0
        scored = saved["subject"][:, None] & is_later
        on_cups = np.isin(saved["label"], CUP_LABELS)
    score_subject = _score_table if path.stem in TABLE_CLIPS else _score_motion
    scores = score_subject(found, truth, scored)
    if path.stem in TABLE_CLIPS:
        scores |= _score_cups(found, truth, on_cups)
    return scores | {"AJ": evaluate(found, truth, "given")["AJ"]}


def _score_table(found: omni.Tracks, truth: Truth, scored: np.ndarray) -> Scores:
    """Score the positions in the mask `scored` (N, T) as those of a table."""
    height, _ = truth.size
    scale = REFERENCE_ROWS / height
    error = scale * np.linalg.norm(found.tracks - truth.tracks, axis=-1)
    is_right = found.visible & (error < 1)
    is_wrong = find_confidently_wrong(found.visible, error, scale * found.sigma)

    shown = scored & truth.visible
    covered = scored & ~truth.visible & inside(truth.tracks, truth.size)
    return {
        "right": _share(is_right[shown]),
        "confidently wrong": _share(is_wrong[shown]),
        "visible while covered": _share(found.visible[covered]),
    }


def _score_cups(found: omni.Tracks, truth: Truth, on_cups: np.ndarray) -> Scores:
    """Score the queries `on_cups` (N,) that are truly visible in the last frame, after the swap."""
    height, _ = truth.size
    scale = REFERENCE_ROWS / height
    last = on_cups & truth.visible[:, -1], -1
    error = scale * np.linalg.norm(found.tracks[last] - truth.tracks[last], axis=-1)
    sigma = scale * found.sigma[last]
    return {
        "cups right": _share(found.visible[last] & (error < 4)),
        "cups within 2 sigma": _share(error < 2 * sigma),
        "cups with sigma below 4 px": _share(sigma <= 4),
    }


def _score_motion(found: omni.Tracks, truth: Truth, scored: np.ndarray) -> Scores:
    """Regress the found displacements on the true ones, so that jitter does not count as motion."""
    shown = scored & truth.visible
    start = truth.tracks[:, :1]
    true_motion = (truth.tracks - start)[shown]
    found_motion = (found.tracks - start)[shown]
    return {"motion kept": float(np.sum(found_motion * true_motion) / np.sum(true_motion**2))}


def _draw_pixels(labels: np.ndarray) -> tuple[np.ndarray, ...]:
    """Return the rows (N,) and columns (N,) of distinct random pixels of a label map (H, W)."""
    rng = np.random.default_rng(0)
    pixels = rng.permutation(labels.size)[:NUM_QUERIES]
    for label in np.unique(labels):
        on_label = rng.permutation(np.flatnonzero(labels == label))
        pixels = np.union1d(pixels, on_label[:QUERIES_PER_LABEL])
    return np.unravel_index(pixels, labels.shape)


def _share(flags: np.ndarray) -> float | None:
    return float(flags.mean()) if flags.size else None


def _format_percent(share: float | None) -> str | None:
    return None if share is None else f"{100 * share:.1f}"


if __name__ == "__main__":
    try:
        main()
    except omni.OmniError as error:
        sys.exit(f"surfaces: {error}")
