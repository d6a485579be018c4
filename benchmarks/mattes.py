"""Score the mattes of `omni propagate --matte` and `omni layers`.

    python benchmarks/mattes.py generated --work runs/mattes -o mattes_generated.json
    python benchmarks/mattes.py real DAVIS/* --work runs/mattes -o mattes_real.json

`generated` gives both commands a hard mask of every frame of clips with an exact alpha, and reports
the mean absolute error within 8 px of the outline. `exact` masks are that alpha at 0.5. `coarse`
ones are like a run's: they have 256 rows, are off by a pixel or two, and cover the posts in front.

`real` takes folders with `frames/` and true `masks/`, and compares the boundary F-score of the
matte at 0.5 with that of its hard mask, at DAVIS's tolerance of 0.8% of the diagonal and at 2 px.
The hard masks are those in WORK/NAME/masks. If that folder does not exist, `omni propagate` fills
it from the first true mask.
"""

import argparse
from collections.abc import Iterator
from pathlib import Path

import cv2
import numpy as np
import OpenImageIO as oiio
from PIL import Image
from record import format_markdown, write_record

from omni.apps.layers import layers
from omni.apps.masks import propagate
from omni.geometry.labels import dilate, erode_square, resize_labels
from omni.pipeline import preprocess_video
from scripts.synthetic.mattes import MATTE_SCENES, MatteClip, make_matte_clip

NUM_FRAMES = 12
"""Length of a generated clip."""

OUTLINE_PX = 8
"""Distance from the true outline within which the error is measured."""

DAVIS_TOLERANCE = 0.008
"""Distance within which two outlines match, relative to the diagonal (Perazzi et al., 2016)."""

SETTINGS = "objects.provider=none descriptors.provider=none flow.max_gap=4".split()
"""Settings of the runs from which `layers` takes its background."""


def make_masks(clip: MatteClip, kind: str) -> np.ndarray:
    """Return the (T, H, W) uint8 hard masks of a generated clip, `exact` or `coarse`."""
    if kind == "exact":
        return (clip.alpha >= 0.5).astype(np.uint8)
    rng = np.random.default_rng(0)
    height, width = size = clip.alpha.shape[1:]
    grid = np.dstack(list(np.indices(size, np.float32)[::-1]))
    masks = []
    for silhouette in clip.silhouette:
        shifts = 1.5 * rng.standard_normal((height // 24, width // 24, 2), np.float32)
        moved = cv2.remap(silhouette, grid + cv2.resize(shifts, size[::-1]), None, cv2.INTER_LINEAR)
        small = cv2.resize(moved, (width * 256 // height, 256), interpolation=cv2.INTER_AREA)
        masks.append(resize_labels((cv2.blur(small, (3, 3)) > 0.4).astype(np.uint8), size))
    return np.stack(masks)


def measure_error(mattes: np.ndarray, truth: np.ndarray) -> float:
    """Return the mean absolute error of (T, H, W) mattes near the outline of the true alpha."""
    near = [dilate(alpha > 0.02, OUTLINE_PX) & dilate(alpha < 0.98, OUTLINE_PX) for alpha in truth]
    return round(float(np.abs(mattes - truth)[np.stack(near)].mean()), 4)


def score_boundary(mask: np.ndarray, truth: np.ndarray, tolerance: float) -> float:
    """Return the F-score with which the outlines of two (H, W) bool masks match."""
    first, second = (image & ~erode_square(image, 1) for image in (mask, truth))
    if not (first.any() and second.any()):
        return float(first.any() == second.any())
    precision = dilate(second, tolerance)[first].mean()
    recall = dilate(first, tolerance)[second].mean()
    return float(2 * precision * recall / max(precision + recall, 1e-9))


def read_images(folder: Path, suffix: str) -> np.ndarray:
    """Read the last channel of the images in a folder as (T, H, W) float32."""
    paths = sorted(folder.glob(f"*.{suffix}"))
    return np.stack([oiio.ImageBuf(str(path)).get_pixels()[..., -1] for path in paths])


def read_masks(folder: Path) -> np.ndarray:
    """Read the indexed PNGs of a folder as (T, H, W) bool masks of all objects."""
    return np.stack([np.array(Image.open(path)) > 0 for path in sorted(folder.glob("*.png"))])


def score_generated(name: str, seed: int, work: Path) -> Iterator[dict[str, object]]:
    """Render a scene, and yield a row of results for each kind of mask."""
    clip = make_matte_clip(MATTE_SCENES[name], NUM_FRAMES, seed)
    run = preprocess_video(clip.frames, work / "run", config="cpu", overrides=SETTINGS).folder
    for kind in ("exact", "coarse"):
        masks = make_masks(clip, kind)
        out = work / kind
        propagate(run, out / "propagated", masks=masks, matte=True)
        layers(run, out / "layers", masks=masks)
        yield {
            "clip": name,
            "masks": kind,
            "hard mask": measure_error(masks, clip.alpha),
            "propagate": measure_error(read_images(out / "propagated", "exr"), clip.alpha),
            "layers": measure_error(read_images(out / "layers" / "object_1", "png"), clip.alpha),
        }


def score_real(clip: Path, work: Path) -> dict[str, object]:
    """Matte all objects of a clip together, and return its row of results."""
    truth = read_masks(clip / "masks")
    if not (work / "masks").is_dir():
        propagate(clip / "frames", work / "masks", masks={0: truth[0]})
    masks = read_masks(work / "masks")[: len(truth)]
    propagate(clip / "frames", work / "mattes", masks=masks, matte=True)
    mattes = read_images(work / "mattes", "exr") >= 0.5
    row: dict[str, object] = {"clip": clip.name}
    for title, tolerance in (("F", DAVIS_TOLERANCE * np.hypot(*truth.shape[1:])), ("F at 2 px", 2)):
        for name, images in (("mask", masks), ("matte", mattes)):
            scores = [score_boundary(*pair, tolerance) for pair in zip(images, truth, strict=True)]
            row[f"{name} {title}"] = round(float(np.mean(scores)), 4)
    return row


def main() -> None:
    """Score the clips on the command line, write the results and print them as a table."""
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("suite", choices=["generated", "real"])
    parser.add_argument("clips", nargs="*", help="clip folders, or scene names (default: all)")
    parser.add_argument("--seed", type=int, default=0, help="of the generated textures")
    parser.add_argument("--work", type=Path, required=True, help="folder of the outputs")
    parser.add_argument("-o", "--output", type=Path, required=True, help="JSON file to write")
    options = parser.parse_args()
    if options.suite == "real":
        if not options.clips:
            parser.error("real needs clip folders")
        rows = [score_real(clip, options.work / clip.name) for clip in map(Path, options.clips)]
    else:
        rows = []
        for name in options.clips or MATTE_SCENES:
            seed = len(MATTE_SCENES) * options.seed + list(MATTE_SCENES).index(name)
            rows += score_generated(name, seed, options.work / f"{name}-{seed}")
    write_record(options.output, rows)
    print(format_markdown(list(rows[0]), [list(row.values()) for row in rows]))


if __name__ == "__main__":
    main()
