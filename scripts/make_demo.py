"""Render a synthetic clip with exact ground truth: OUT/SCENE.mp4 and OUT/SCENE_truth.npz.

python scripts/make_demo.py runs/demo
omni optimize runs/demo/demo.mp4 -o runs/demo/run
"""

import argparse
import sys
from pathlib import Path

import numpy as np

from omni.errors import OmniError
from omni.geometry.coords import grid_queries
from omni.io.video.writing import write_video
from scripts.synthetic.clip import SyntheticClip, make_clip
from scripts.synthetic.scenes import SCENES

FPS = 24.0
CRF = 8
"""Quality of the video, which is nearly lossless."""
QUERY_STRIDE_PX = 16
"""Spacing of the ground-truth query grid."""


def parse_size(text: str) -> tuple[int, int]:
    """Parse `HEIGHTxWIDTH` into (height, width)."""
    height, width = (int(part) for part in text.split("x"))
    if min(height, width) < 16:
        raise argparse.ArgumentTypeError(f"{text} is too small: use at least 16x16")
    return height, width


def choose_query_frames(num_frames: int) -> list[int]:
    """Return four evenly spaced frames, or fewer in a very short clip."""
    last = num_frames - 1
    return sorted({0, last // 3, 2 * last // 3, last})


def make_queries(clip: SyntheticClip) -> np.ndarray:
    """Return (N, 3) queries (t, y, x) on a grid in four evenly spaced frames."""
    frames = choose_query_frames(len(clip.video))
    return np.concatenate([grid_queries(clip.size, frame, QUERY_STRIDE_PX) for frame in frames])


def main() -> None:
    """Render the clip and write it with its ground truth."""
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("out", type=Path, help="Output folder.")
    parser.add_argument("--scene", choices=list(SCENES), default="demo")
    parser.add_argument("--frames", type=int, default=32)
    parser.add_argument("--size", type=parse_size, default="192x256", help="HEIGHTxWIDTH")
    parser.add_argument("--seed", type=int, default=0)
    arguments = parser.parse_args()
    clip = make_clip(arguments.scene, arguments.frames, arguments.size, arguments.seed)
    queries = make_queries(clip)
    tracks, visible = clip.track(queries)
    arguments.out.mkdir(parents=True, exist_ok=True)
    video = arguments.out / f"{clip.name}.mp4"
    write_video(video, clip.video, FPS, crf=CRF)
    np.savez_compressed(
        arguments.out / f"{clip.name}_truth.npz",
        tracks=tracks.astype(np.float32),
        visible=visible,
        query_points=queries,
        size=np.array(clip.size),
    )
    print(f"{video}: {len(clip.video)} frames, {len(queries)} ground-truth tracks")


if __name__ == "__main__":
    try:
        main()
    except OmniError as error:
        sys.exit(f"make_demo: {error}")
