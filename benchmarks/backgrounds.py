"""Score the removal of a subject and its shadow on generated streets, whose background is exact.

    python benchmarks/backgrounds.py fence square yard --work runs/backgrounds -o backgrounds.json

The hole is all that the subject changes. With the shadow `given`, the masks cover it. With the
shadow `found`, they cover only the subject, and `add_shadows` extends them.

- psnr: mean over the frames of the PSNR in the hole, including pixels that no frame shows.
- flicker: mean absolute change of a point's error from one frame to the next, in gray levels.
- missed: percentage of the shadow that stays outside the masks, in the worst frame.
- guessed: percentage of the hole that is reported as synthesized.
"""

import argparse
import time
from collections.abc import Iterator, Mapping
from pathlib import Path

import numpy as np
from record import format_markdown, write_record
from removal import compute_psnr

import omni
from omni.apps.remove import add_shadows, inpaint_frames
from omni.geometry.coords import pixel_centers, remap_image
from omni.geometry.labels import dilate
from scripts.synthetic.clip import render
from scripts.synthetic.streets import NUM_FRAMES, STREETS

SIZE = (384, 576)

NOISE_GRAY_LEVELS = 1.5
"""Standard deviation of the sensor noise, which the background does not have."""

MIN_CHANGE_GRAY_LEVELS = 4
"""Difference from the background from which a pixel is in the hole."""


def render_street(name: str, folder: Path, seed: int = 0) -> Mapping[str, np.ndarray]:
    """Write `video.npy` unless it exists, and return the truth of its frames."""
    if not (folder / "truth.npz").is_file():
        rng = np.random.default_rng(len(STREETS) * seed + list(STREETS).index(name))
        clip = render(STREETS[name](SIZE, rng), NUM_FRAMES)
        clean = clip.without(1)
        noisy = clip.video + rng.normal(0, NOISE_GRAY_LEVELS, clip.video.shape)
        subject = clip.segmentation > 0
        change = np.abs(clip.video.astype(int) - clean.video).max(-1)
        folder.mkdir(parents=True, exist_ok=True)
        np.save(folder / "video.npy", noisy.round().clip(0, 255).astype(np.uint8))
        np.savez(
            folder / "truth.npz",
            background=clean.video,
            subject=subject,
            hole=subject | (change >= MIN_CHANGE_GRAY_LEVELS),
            flow=clean.flow_fwd,
            visible=clean.flow_valid,
        )
    return dict(np.load(folder / "truth.npz"))


def measure_flicker(result: np.ndarray, truth: Mapping[str, np.ndarray]) -> float:
    """Return how much the error of frames (T, H, W, 3) changes along the background's tracks."""
    error = result.astype(np.float32) - truth["background"]
    grid = pixel_centers(SIZE)
    changes = [
        (error[t] - remap_image(error[t + 1], grid + flow))[truth["hole"][t] & truth["visible"][t]]
        for t, flow in enumerate(truth["flow"])
    ]
    return float(np.abs(np.concatenate(changes)).mean())


def score_street(name: str, folder: Path, seed: int) -> Iterator[dict[str, object]]:
    """Yield a row of results with the shadow given, and one with the shadow found."""
    truth = render_street(name, folder, seed)
    if not (folder / "run" / "tracks.npz").is_file():
        omni.optimize(folder / "video.npy", folder / "run", config="cpu", previews=False)
    hole, subject = truth["hole"], truth["subject"]
    for shadow in ("given", "found"):
        run = omni.load(folder / "run")
        start = time.process_time()
        masks = dict(enumerate(hole))
        if shadow == "found":
            masks = dict(add_shadows(run, dict(enumerate(subject))))
        frames = list(inpaint_frames(run, masks))
        seconds = time.process_time() - start
        result = np.stack([frame.image for frame in frames])
        missed = [
            (masks[t][hole[t] & ~dilate(own, 2)] == 0).mean() for t, own in enumerate(subject)
        ]
        yield {
            "clip": name,
            "shadow": shadow,
            "psnr": round(compute_psnr(result, truth["background"], hole), 2),
            "flicker": round(measure_flicker(result, truth), 2),
            "missed": round(100 * float(max(missed)), 1),
            "guessed": round(100 * float(np.stack([f.unseen for f in frames])[hole].mean()), 1),
            "cpu seconds": round(seconds, 1),
        }


def main() -> None:
    """Score the scenes on the command line, write the results and print them as a table."""
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("scenes", nargs="*", choices=STREETS, help="default: all")
    parser.add_argument("--seed", type=int, default=1, help="of textures, crates and shake")
    parser.add_argument("--work", type=Path, required=True, help="cache of the clips and runs")
    parser.add_argument("-o", "--output", type=Path, help="JSON file to write")
    options = parser.parse_args()
    rows = []
    for name in options.scenes or STREETS:
        rows += score_street(name, options.work / f"{name}-{options.seed}", options.seed)
    print(format_markdown(list(rows[0]), [list(row.values()) for row in rows]))
    if options.output:
        write_record(options.output, rows)


if __name__ == "__main__":
    main()
