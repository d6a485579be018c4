"""Points on flat pictures over which a shadow moves, or which move under a round black border.

    python benchmarks/light.py

Prints how many points are ever more than 4 px from where they are, how many of these are called
visible there, and of the times that points lie under the border, how often they are called visible.
"""

import argparse
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

import cv2
import numpy as np
from record import markdown

from omni.config import load_config
from omni.geometry.coords import length, pixel_centers
from omni.io.video.plates import write_image
from omni.pipeline.run import load
from omni.pipeline.stages import fit, preprocess_video
from omni.runtime.files import make_folder
from omni.tracking.predictor import Reader

SIZE, FRAMES = (128, 160), 24
QUERIED = FRAMES // 2
CONTRASTS = {"rich": 40.0, "weak": 6.0}
"""Standard deviation of the texture in grey levels."""
SHADOW_SPEED, GROUND_SPEED = 9, 3
"""Pixels a frame."""
RADIUS = 60.0
"""Pixels from the middle of the picture to the border."""
SOFT = 2.0
"""Pixels beside the border where a point is neither seen nor hidden."""
AWAY = 4.0


@dataclass(frozen=True)
class Clip:
    """Frames (T, h, w) in grey levels; where N points are, (N, T, 2), and how deep under a border
    (N, T), pixels.
    """

    name: str
    frames: np.ndarray
    tracks: np.ndarray
    depth: np.ndarray


def main() -> None:
    """Track points in each clip, by flow alone and after a fit."""
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("--config", default="cpu", help="preset or YAML file")
    parser.add_argument("--set", action="append", default=[], metavar="KEY=VALUE")
    parser.add_argument("--runs", type=Path, default=Path("runs/light"), help="kept run folders")
    options = parser.parse_args()
    config, rows = load_config(options.config, options.set), []
    for clip in clips():
        folder = options.runs / clip.name.replace(" ", "-")
        make_folder(folder)
        for t, frame in enumerate(clip.frames):
            write_image(folder / f"{t:04d}.png", _picture(frame))
        made = folder.with_name(f"{folder.name}-run")
        preprocess_video(folder, made, config)
        fit(made, config)
        run, points = load(made, config.device), clip.tracks[:, QUERIED, ::-1]
        flow = Reader(run.store, None, config.output.chunk)
        seen, hidden = clip.depth < -SOFT, clip.depth > SOFT
        for way, reader in (("track", flow), ("optimize", run.reader)):
            found = reader.tracks(np.insert(points, 0, QUERIED, axis=1))
            away = seen & (length(found.tracks - clip.tracks) > AWAY)
            counts = len(points), away.any(1).sum(), (away & found.visible).any(1).sum()
            shown = f"{found.visible[hidden].mean():.1%}" if hidden.any() else "-"
            rows.append([clip.name, way, *map(str, counts), shown])
            print(*rows[-1], flush=True)
    columns = ["clip", "by", "points", "carried off", "called visible there", "hidden called so"]
    print(markdown(columns, rows))


def clips() -> Iterator[Clip]:
    """A shadow over ground at rest, and ground that moves under a round border."""
    places, times = pixel_centers(SIZE, 13)[:9, :12].reshape(-1, 2), np.arange(FRAMES)
    x, y = np.moveaxis(pixel_centers(SIZE), -1, 0)
    middle = np.array(SIZE[::-1]) / 2
    still = np.repeat(places[:, None], FRAMES, axis=1)
    for name, contrast in CONTRASTS.items():
        ground = texture(contrast, SIZE[1])
        edges = (x - SHADOW_SPEED * (t - 2) for t in times)
        frames = np.stack([ground * (0.775 + 0.225 * np.tanh(edge / 3)) for edge in edges])
        yield Clip(f"shadow {name}", frames, still, np.full(still.shape[:2], -np.inf))
    for name, contrast in CONTRASTS.items():
        ground = texture(contrast, SIZE[1] + GROUND_SPEED * FRAMES)
        outside = np.hypot(x - middle[0], y - middle[1]) > RADIUS
        parts = (ground[:, GROUND_SPEED * t :][:, : SIZE[1]] for t in times)
        frames = np.stack([np.where(outside, 4.0, part) for part in parts])
        tracks = still.astype(np.float64)
        tracks[..., 0] -= GROUND_SPEED * (times - QUERIED)
        depth = length(tracks - middle) - RADIUS
        shown = depth[:, QUERIED] < -SOFT
        yield Clip(f"border {name}", frames, tracks[shown], depth[shown])


def texture(contrast: float, width: int) -> np.ndarray:
    """A grey picture (h, width) of some standard deviation around 130."""
    noise = np.random.default_rng(3).normal(size=(SIZE[0], width))
    noise = cv2.GaussianBlur(noise, (0, 0), 1.2)
    return 130 + contrast * noise / noise.std()


def _picture(gray: np.ndarray) -> np.ndarray:
    noise = np.random.default_rng(int(gray.sum())).normal(scale=1.0, size=gray.shape)
    return np.repeat(np.rint(gray + noise).clip(0, 255).astype(np.uint8)[..., None], 3, -1)


if __name__ == "__main__":
    main()
