"""Fit the sigma of silhouettes on generated markers with exact ground truth.

    python scripts/calibrate_small_objects.py

The markers differ in size, shape, color, speed and motion blur, and the frames in noise and
compression. Their given tracks stay on the ground, as those of optical flow do. Prints new values
for `SIGMA_COEFFICIENTS`, and how the shipped ones do. No evaluation clip is used.
"""

import argparse
import tempfile
from collections.abc import Iterator
from pathlib import Path

import cv2
import numpy as np

from omni.geometry.coords import length, pixel_centers
from omni.io.video.source import open_video
from omni.tracking.original_frames import OriginalFrames
from omni.tracking.small_objects.matching import Matcher
from omni.tracking.small_objects.pursuit import SIGMA_COEFFICIENTS, Pursuit
from omni.tracking.small_objects.silhouettes import find_silhouettes

SIDE, NUM_FRAMES, NUM_MARKERS = 384, 16, 5
COLORS = (220, 40, 40), (245, 245, 245), (15, 15, 15), (240, 220, 30), (30, 60, 220), (40, 210, 60)

COVERAGE = 0.95
"""Fraction of the errors that two sigmas should cover, as for the default tracks."""


def main() -> None:
    """Follow the markers of all clips, and print the coefficients and their coverage."""
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("--clips", type=int, default=60, help="number of clips")
    count = parser.parse_args().clips
    with tempfile.TemporaryDirectory(ignore_cleanup_errors=True) as folder:
        rows = [row for seed in range(count) for row in measure_clip(seed, Path(folder))]
    error, sigma = np.array(rows).T
    factor = np.quantile(error / sigma, COVERAGE) / 2
    print(f"followed: {len(rows) / (count * NUM_MARKERS * (NUM_FRAMES - 1)):.1%} of the positions")
    print(f"median error {np.median(error):.2f} px, over 4 px {np.mean(error > 4):.1%}")
    print(f"within two shipped sigmas: {np.mean(error < 2 * sigma):.1%}")
    print("SIGMA_COEFFICIENTS =", ", ".join(f"{factor * c:.2f}" for c in SIGMA_COEFFICIENTS))


def measure_clip(seed: int, folder: Path) -> Iterator[tuple[float, float]]:
    """Yield the error and the sigma of each sighting in one clip, in pixels."""
    frames, paths = render_clip(np.random.default_rng(seed))
    np.save(folder / f"{seed}.npy", frames)
    source = open_video(folder / f"{seed}.npy")
    video = OriginalFrames(lambda: source, source.region(SIDE // 4))
    video.load()
    for silhouette, path in zip(find_silhouettes(video, 0, paths[:, 0]), paths, strict=True):
        if silhouette:
            pursuit = Pursuit(Matcher(silhouette), 0, path[0])
            for t in range(1, NUM_FRAMES):
                pursuit.advance(t, path[0], np.eye(2))
            for t, sighting in pursuit.sightings.items():
                if np.isfinite(sighting.sigma):
                    yield float(length(sighting.xy - path[t])), sighting.sigma


def render_clip(rng: np.random.Generator) -> tuple[np.ndarray, np.ndarray]:
    """Return frames (T, H, W, 3) in which markers fly in circles, and their paths (N, T, 2)."""
    ground, contrast = (
        np.full((SIDE, SIDE, 3), rng.uniform(90, 160), np.float32),
        rng.uniform(3, 22),
    )
    for blur, channels in ((1.3, 1), (4, 1), (12, 3)):
        noise = cv2.GaussianBlur(rng.normal(size=(SIDE, SIDE, channels)), (0, 0), blur)
        ground += contrast * np.atleast_3d(noise / noise.std())
    frames, paths = np.stack([ground] * NUM_FRAMES), []
    times = np.arange(NUM_FRAMES)[:, None] + rng.uniform(0, 0.5) * np.linspace(-0.5, 0.5, 7)
    for color in rng.choice(COLORS, NUM_MARKERS):
        radius, speed = np.exp(rng.uniform(np.log([2.5, 1]), np.log([12, 20])))
        angle = rng.uniform(0, 7) + speed / 80 * times
        path = rng.uniform(110, SIDE - 110, 2) + 80 * np.dstack([np.cos(angle), np.sin(angle)])
        order, growth = rng.choice([2, 8]), rng.uniform(0.98, 1.02)  # a disk or a square
        for t, exposure in enumerate(path):
            left, top = corner = exposure[3].astype(int) - 24
            offsets = corner + pixel_centers((48, 48))[:, :, None] - exposure
            depth = radius * growth**t - np.linalg.norm(offsets, order, -1)
            view = frames[t, top : top + 48, left : left + 48]
            view += (depth + 0.5).clip(0, 1).mean(2, keepdims=True) * (color - view)
        paths.append(path[:, 3])
    frames += rng.uniform(1, 5) * rng.standard_normal(frames.shape, np.float32)
    quality = [cv2.IMWRITE_JPEG_QUALITY, int(rng.integers(60, 100))]
    files = (cv2.imencode(".jpg", v, quality)[1] for v in frames.clip(0, 255).astype(np.uint8))
    return np.array([cv2.imdecode(file, cv2.IMREAD_COLOR) for file in files]), np.array(paths)


if __name__ == "__main__":
    main()
