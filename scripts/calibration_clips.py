"""Render, degrade and preprocess the synthetic clips of the calibration scripts.

Each clip gets a folder with its exact ground truth and a run. A script can be interrupted; the
same command resumes. `manifest.json` records the settings and the release that produced each clip.
No evaluation clip is used.
"""

import argparse
import json
import multiprocessing
from collections.abc import Sequence
from concurrent.futures import ProcessPoolExecutor, as_completed
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any

import cv2
import imageio.v3 as iio
import numpy as np
import torch
from tqdm import tqdm

from omni import __version__
from omni.config import Config, load_config
from omni.config.merging import to_dict
from omni.errors import OmniError
from omni.io.video.writing import write_video
from omni.pipeline.optimize import fit, preprocess_video
from omni.runtime.cores import count_usable_cores
from omni.runtime.files import read_json, write_atomic
from scripts.synthetic.clip import make_clip
from scripts.synthetic.degradation import degrade_clip

__all__ = [
    "FIELD_CLIPS",
    "LINK_CLIPS",
    "Recipe",
    "add_arguments",
    "make_clips",
    "prepare_clip",
    "read_truth",
]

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


def _make_alternating(scenes: str, seed: int, **options: Any) -> list[Recipe]:
    """Create recipes with consecutive seeds, degrading every second one."""
    numbered = enumerate(scenes.split())
    return [Recipe(scene, seed + k, degraded=k % 2 == 1, **options) for k, scene in numbered]


FIELD_CLIPS = [
    *_make_alternating("bars outdoors blocks mixed cloth desk blank shake", 500, frames=24),
    *_make_alternating("walk outdoors mixed wheels", 510, frames=24, stride=2),
]
"""Clips for calibrating the sigma of the tracks."""

LINK_CLIPS = _make_alternating("gallop mixed walk outdoors", 520, frames=32, flow="search")
"""Clips for checking the sigma of re-detections, which hardly depends on the flow."""


def add_arguments(parser: argparse.ArgumentParser) -> None:
    """Add the options shared by all calibration scripts."""
    parser.add_argument(
        "--work",
        type=Path,
        default=Path("runs/calibration"),
        help="Folder for clips and checkpoints.",
    )
    parser.add_argument(
        "--workers", type=int, default=count_usable_cores(), help="Number of processes."
    )
    parser.add_argument(
        "--set", action="append", default=[], metavar="KEY=VALUE", help="Override a setting."
    )


def make_clips(
    recipes: Sequence[Recipe], options: argparse.Namespace, fitted: bool = False
) -> list[Path]:
    """Build the missing clips in parallel with the cpu preset; return the folders of all recipes.

    Args:
        recipes: Clips to build.
        options: Options defined by `add_arguments`.
        fitted: Whether to also fit a field to each clip.

    Raises:
        OmniError: The folder has clips with other settings, or a clip cannot be built.
    """
    config = load_config("cpu", [*options.set, "threads=1", "flow.workers=1"])
    path = options.work / "manifest.json"
    options.work.mkdir(parents=True, exist_ok=True)
    manifest = read_json(path) or {"settings": to_dict(config), "clips": {}}
    if manifest["settings"] != to_dict(config):
        raise OmniError(f"--work {options.work} has clips with other settings: use another folder")
    finished = {name for name, clip in manifest["clips"].items() if clip["fitted"] or not fitted}
    missing = [recipe for recipe in recipes if recipe.name not in finished]
    # Use spawn, because the thread pools of torch do not survive a fork.
    pool = ProcessPoolExecutor(options.workers, multiprocessing.get_context("spawn"))
    try:
        jobs = {
            pool.submit(build_clip, recipe, options.work, config, fitted): recipe
            for recipe in missing
        }
        for job in tqdm(as_completed(jobs), desc="clips", total=len(jobs)):
            job.result()
            record = {**vars(jobs[job]), "fitted": fitted, "version": __version__}
            manifest["clips"][jobs[job].name] = record
            write_atomic(path, json.dumps(manifest, indent=1).encode())
    finally:
        pool.shutdown(cancel_futures=True)
    return [options.work / recipe.name for recipe in recipes]


def build_clip(recipe: Recipe, work: Path, config: Config, fitted: bool) -> None:
    """Render, preprocess and optionally fit one clip, resuming any earlier work."""
    torch.set_num_threads(1)
    folder = prepare_clip(recipe, work, config)
    if fitted:
        fit(folder / "run", config=config)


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
