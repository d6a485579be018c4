"""Render, degrade and preprocess the synthetic clips of `scripts/calibrate.py`.

Each clip gets a folder with its exact ground truth and a run. A script can be interrupted; the
same command resumes. No evaluation clip is used.
"""

from dataclasses import dataclass, replace
from pathlib import Path

import cv2
import imageio.v3 as iio
import numpy as np

from omni.config import Config
from omni.io.video.writing import write_video
from omni.pipeline.optimize import preprocess_video
from scripts.synthetic.clip import make_clip
from scripts.synthetic.degradation import degrade_clip

__all__ = ["Recipe", "prepare_clip", "read_truth"]

FRAME_SIZE = (256, 256)
NUM_QUERIES = 512
"""Number of queries spread over all frames of a clip."""

QUERIES_PER_FRAME = 256
"""Number of points per frame from which the queries are drawn."""

SHORT_FRAMES = 36
"""Default clip length."""

CRF_RANGE = 17, 33
"""Range of the x264 constant rate factor, from nearly lossless to heavily compressed."""


@dataclass(frozen=True)
class Recipe:
    """Parameters of one calibration clip.

    Attributes:
        scene: Name of the synthetic scene.
        seed: Random seed of the scene and the camera effects.
        frames: Number of frames in the clip.
        stride: Number of scene frames per clip frame.
        degraded: Whether to apply camera effects and video compression.
        flow: Name of the optical flow provider.
        shutter: Exposure time in scene frames. Defaults to that of the scene.
    """

    scene: str
    seed: int
    frames: int = SHORT_FRAMES
    stride: int = 1
    degraded: bool = True
    flow: str = "dis"
    shutter: float | None = None

    @property
    def name(self) -> str:
        """Name of the clip's folder."""
        look = "film" if self.degraded else "ideal"
        return "-".join(
            map(str, (self.scene, self.frames, self.stride, self.seed, look, self.flow))
        )


def prepare_clip(recipe: Recipe, work: Path, config: Config) -> Path:
    """Render and preprocess a clip, save its ground truth, and return its folder.

    The video is `clip.mp4` or the folder `frames`. See `read_truth` for `truth.npz`.
    """
    folder = work / recipe.name
    video = folder / ("clip.mp4" if recipe.degraded else "frames")
    truth = folder / "truth.npz"
    if not truth.is_file():
        folder.mkdir(parents=True, exist_ok=True)
        stride = recipe.stride
        clip = make_clip(
            recipe.scene, recipe.frames * stride, FRAME_SIZE, recipe.seed, recipe.shutter
        )
        observed = degrade_clip(clip, recipe.seed) if recipe.degraded else clip
        queries = observed.queries(QUERIES_PER_FRAME * len(clip.video))
        queries = np.random.default_rng((recipe.seed, 5)).permutation(queries)  # mix the objects
        queries = queries[queries[:, 0] % stride == 0][:NUM_QUERIES]
        tracks, visible = (values[:, ::stride] for values in observed.track(queries))
        queries[:, 0] /= stride
        if recipe.degraded:
            scale = _encode_video(video, observed.video[::stride], recipe.seed)
            queries, tracks = queries * (1, scale, scale), tracks * scale
        else:
            video.mkdir(exist_ok=True)
            for t, image in enumerate(clip.video[::stride]):
                iio.imwrite(video / f"{t:04d}.png", image)
        partial = folder / "truth.partial.npz"
        np.savez(partial, queries=queries, tracks=tracks, visible=visible)
        partial.rename(truth)
    config = replace(config, flow=replace(config.flow, provider=recipe.flow))
    preprocess_video(video, folder / "run", config=config)
    return folder


def _encode_video(path: Path, video: np.ndarray, seed: int) -> int:
    """Write H.264 at a random quality and at 1x or 2x size, and return the scale factor."""
    rng = np.random.default_rng((seed, 4))
    scale, crf = int(rng.integers(1, 3)), int(rng.integers(*CRF_RANGE))
    size = (scale * video.shape[2], scale * video.shape[1])
    frames = (cv2.resize(image, size, interpolation=cv2.INTER_CUBIC) for image in video)
    write_video(path, frames, 24.0, crf)
    return scale


def read_truth(folder: Path) -> tuple[np.ndarray, np.ndarray, np.ndarray]:
    """Read a clip's queries (N, 3), tracks (N, T, 2) and visibility (N, T), in video pixels."""
    with np.load(folder / "truth.npz", allow_pickle=False) as data:
        return data["queries"], data["tracks"], data["visible"]
