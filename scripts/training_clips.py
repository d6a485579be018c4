"""Make the clips to learn from: rendered, filmed, preprocessed and fitted.

    python scripts/training_clips.py --work runs/training

Each clip has a folder of its own, with its exact ground truth and a run. May be stopped at any
moment; the same command continues, with as many processes as there are cores. `manifest.json` in
the folder notes settings, and for each clip the commit that made it. No clip of `shared/data` is
used. Some have learned flow, whose weights are downloaded on first use.
"""

import argparse
import json
import multiprocessing
import os
from collections.abc import Iterable, Sequence
from concurrent.futures import ProcessPoolExecutor, as_completed
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any

import cv2
import imageio.v3 as iio
import numpy as np
import torch
from tqdm import tqdm

from omni.config import Config, load_config
from omni.config.merging import to_dict
from omni.errors import OmniError
from omni.evaluation.synthetic.clip import make_clip
from omni.evaluation.synthetic.degradation import degrade_clip
from omni.io.video.writing import write_video
from omni.pipeline.stages import fit, preprocess_video
from omni.runtime.files import read_json, write_atomic
from omni.runtime.provenance import code_revision

__all__ = [
    "CALIBRATION",
    "NAMED",
    "POINTS",
    "SIZE",
    "HELD_OUT",
    "CLASSICAL",
    "LEARNED",
    "Recipe",
    "add_arguments",
    "make_clips",
    "prepare",
    "read_truth",
]

SIZE = (256, 256)
POINTS, PIXELS = 512, 256
"""Queries of a clip in any frames, and those in the middle one."""
SHORT, LONG, RESTING = 36, 80, 110
"""Frames of a clip: the best candidate near a query need not be the best far from it, and things
that have lain still for a while go."""

NAMED = ("demo", "cloth", "bars", "shake", "blocks", "blank")
"""Scenes that differ little from seed to seed."""

QUALITY = 17, 33
"""Range of the rate factor of x264, from hardly visible losses to a poor download."""


@dataclass(frozen=True)
class Recipe:
    """How a clip is made: its scene, how many of its frames and every how many, whether it goes
    through a camera and a codec, its flow, and for how many of the scene's frames the shutter is
    open (None: as the scene has it).
    """

    scene: str
    seed: int
    frames: int = SHORT
    every: int = 1
    filmed: bool = True
    flow: str = "dis"
    shutter: float | None = None

    @property
    def name(self) -> str:
        """That of its folder."""
        how = "film" if self.filmed else "ideal"
        return "-".join(map(str, (self.scene, self.frames, self.every, self.seed, how, self.flow)))


def _recipes(scenes: str, seeds: Iterable[int], **how: Any) -> list[Recipe]:
    return [Recipe(scene, seed, **how) for seed in seeds for scene in scenes.split()]


def _in_turns(scenes: str, seed: int, filmed: int = 1, **how: Any) -> list[Recipe]:
    """Scenes of consecutive seeds; every other one is filmed, from number `filmed` on."""
    named = enumerate(scenes.split())
    return [Recipe(scene, seed + k, filmed=k % 2 == filmed, **how) for k, scene in named]


CLASSICAL = [
    *_recipes("outdoors walk mixed tripod", (120, 121, 122, 124, 125)),
    *_recipes("bars blocks shake patterns", (111,)),
    *_recipes("cloth bars blocks shake blank", (110,), filmed=False),
    *_recipes("patterns", (120,)),
    *_recipes("outdoors", (100,), every=3),
    *_recipes("mixed", (122,), every=3),
    # The seed decides the effects of the camera, too: here no two scenes share one.
    *_recipes("cloth bars", (112,)),
    *_recipes("blocks", (115,)),
    *_recipes("walk", (139,)),
    *_recipes("outdoors", (134,)),
    *_recipes("mixed", (158,)),
    *_recipes("patterns", (114,)),
    *_recipes("desk", (110, 241, 242, 243), frames=LONG),
    *_recipes("tripod", (164,)),
    *_recipes("cloth", (128,)),
    *_recipes("mixed", (192,)),
    *_recipes("bars", (190,)),
    *_recipes("walk", (161,)),
    *_recipes("outdoors", (126,)),
    *_recipes("tripod", (195,)),
    *_recipes("mixed", (111,), frames=LONG),
    *_recipes("demo cloth bars", (113,), filmed=False),
    *_recipes("patterns", (162,)),
    *_recipes("outdoors", (113,), frames=LONG),
    *_recipes("walk", (117,), frames=LONG),
    *_recipes("wheels", range(201, 211)),
    *_recipes("rests", range(211, 219), frames=RESTING),
    *_recipes("rests", (231, 232), frames=RESTING, flow="search"),
    *_recipes("wheels", (233,), flow="search"),
    *_recipes("mixed", (234,), flow="search"),
    *_recipes("walk", (235, 236), flow="search"),
    *_recipes("outdoors", (237,), flow="search"),
]
"""Clips with the flow of DIS."""
_BRIEF = [
    *_in_turns("bars outdoors mixed walk blocks tripod outdoors mixed wheels", 140, frames=24),
    *_in_turns("walk patterns cloth outdoors tripod mixed", 150, frames=24, every=2),
]
LEARNED = [
    *(replace(recipe, flow="mixed-gmflow") for recipe in _BRIEF),
    *(replace(recipe, flow="gmflow") for recipe in _BRIEF[:9]),
]
"""Clips with the flow of a network; short ones, for a CPU takes seconds for each pair of frames."""
HELD_OUT = [
    *(Recipe(scene, 900) for scene in ("outdoors", "mixed", "patterns", "tripod", "walk")),
    Recipe("wheels", 900),
    Recipe("rests", 900, frames=RESTING),
    *(Recipe("outdoors", 901, 24, flow=flow) for flow in ("mixed-gmflow", "gmflow")),
    *(Recipe("mixed", 902, 24, filmed=False, flow=flow) for flow in ("mixed-gmflow", "gmflow")),
]
"""Clips that decide what is shipped; nothing is trained on them."""

_ALL = "mixed outdoors walk tripod wheels patterns cloth bars blocks desk shake blank"
_FAST = "mixed outdoors wheels tripod blocks cloth outdoors mixed tripod wheels"
_BLURRED = "shake mixed outdoors blocks wheels cloth bars "
CALIBRATION = [
    *_in_turns(_ALL, 300),
    *_in_turns(_ALL, 312, filmed=0),
    *_in_turns(_ALL, 324),
    *_in_turns(_FAST, 340, frames=24, every=3),
    *_in_turns("mixed outdoors wheels tripod cloth walk", 350, flow="search"),
    *_in_turns("mixed rests tripod outdoors", 360, frames=RESTING),
    *_in_turns(_BLURRED * 2, 370, frames=16, every=2, shutter=1.2),
    *_in_turns("cloth bars mixed blank blocks patterns demo tripod shake " * 2, 390, frames=20),
]
"""Clips from which the size of errors is learned: on those that the selection was trained on they
are too small. Many short ones tell more than few long ones."""


def main() -> None:
    """Make all clips."""
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    add_arguments(parser)
    make_clips([*HELD_OUT, *CLASSICAL, *LEARNED], parser.parse_args())


def add_arguments(parser: argparse.ArgumentParser) -> None:
    """Options of every script that needs the clips."""
    parser.add_argument("--work", type=Path, default=Path("runs/training"), help="kept folder")
    parser.add_argument("--workers", type=int, default=os.cpu_count(), help="processes")
    parser.add_argument("--set", action="append", default=[], metavar="KEY=VALUE")


def make_clips(recipes: Sequence[Recipe], options: argparse.Namespace) -> list[Path]:
    """Make the clips that are missing, several at once; returns the folders of all.

    Raises:
        OmniError: the folder holds clips of other settings, or one of them cannot be made.
    """
    settings = [*options.set, "threads=1", "flow.workers=1"]
    config, path = load_config("cpu", settings), options.work / "manifest.json"
    options.work.mkdir(parents=True, exist_ok=True)
    manifest = read_json(path) or {"settings": to_dict(config), "clips": {}}
    if manifest["settings"] != to_dict(config):
        raise OmniError(f"{options.work} holds clips of other settings: name another --work")
    missing = [recipe for recipe in recipes if recipe.name not in manifest["clips"]]
    # Not forked: threads of torch do not survive it.
    pool = ProcessPoolExecutor(options.workers, multiprocessing.get_context("spawn"))
    try:
        jobs = {pool.submit(make, recipe, options.work, config): recipe for recipe in missing}
        for job in tqdm(as_completed(jobs), desc="clips", total=len(jobs)):
            job.result()
            manifest["clips"][jobs[job].name] = {**vars(jobs[job]), "commit": code_revision()}
            write_atomic(path, json.dumps(manifest, indent=1).encode())
    finally:
        pool.shutdown(cancel_futures=True)
    return [options.work / recipe.name for recipe in recipes]


def make(recipe: Recipe, work: Path, config: Config) -> None:
    """Render, preprocess and fit one clip, or go on with it."""
    torch.set_num_threads(1)
    folder = prepare(recipe, work, config)
    fit(folder / "run", config)


def prepare(recipe: Recipe, work: Path, config: Config) -> Path:
    """Render a clip, save its ground truth, and preprocess it; returns its folder.

    `truth.npz` holds queries (N, 3) t y x, those after the first POINTS of one frame, tracks (N, T,
    2) and visible (N, T), in pixels of the video `clip.mp4` or of the folder `frames`.
    """
    folder = work / recipe.name
    video = folder / ("clip.mp4" if recipe.filmed else "frames")
    truth = folder / "truth.npz"
    if not truth.is_file():
        folder.mkdir(parents=True, exist_ok=True)
        every = recipe.every
        clip = make_clip(recipe.scene, recipe.frames * every, SIZE, recipe.seed, recipe.shutter)
        shown = degrade_clip(clip, recipe.seed) if recipe.filmed else clip
        queries = shown.queries(PIXELS * len(clip.video))
        queries = np.random.default_rng((recipe.seed, 5)).permutation(queries)  # objects come first
        together = queries[queries[:, 0] == every * (recipe.frames // 2)][:PIXELS]
        apart = queries[queries[:, 0] % every == 0][:POINTS]
        queries = np.concatenate([apart, together])
        tracks, visible = (values[:, ::every] for values in shown.track(queries))
        queries[:, 0] /= every
        if recipe.filmed:
            scale = _encode(video, shown.video[::every], recipe.seed)
            queries, tracks = queries * (1, scale, scale), tracks * scale
        else:
            video.mkdir(exist_ok=True)
            for t, image in enumerate(clip.video[::every]):
                iio.imwrite(video / f"{t:04d}.png", image)
        partial = folder / "truth.partial.npz"
        np.savez(partial, queries=queries, tracks=tracks, visible=visible)
        partial.rename(truth)
    config = replace(config, flow=replace(config.flow, provider=recipe.flow))
    preprocess_video(video, folder / "run", config)
    return folder


def _encode(path: Path, video: np.ndarray, seed: int) -> int:
    """Write frames as H.264 of some quality, half of the clips at twice their size, which is that
    of much footage; returns the factor.
    """
    rng = np.random.default_rng((seed, 4))
    scale, quality = int(rng.integers(1, 3)), int(rng.integers(*QUALITY))
    size = (scale * video.shape[2], scale * video.shape[1])
    frames = (cv2.resize(image, size, interpolation=cv2.INTER_CUBIC) for image in video)
    write_video(path, frames, 24.0, quality)
    return scale


def read_truth(folder: Path) -> tuple[np.ndarray, np.ndarray, np.ndarray]:
    """Queries (N, 3), tracks (N, T, 2) and visible (N, T) of a clip, in pixels of its video."""
    with np.load(folder / "truth.npz", allow_pickle=False) as data:
        return data["queries"], data["tracks"], data["visible"]


if __name__ == "__main__":
    main()
