"""Render the training clips, and run omni on them. Whatever is finished is kept.

WORK/CLIP/clip.mp4     the video
WORK/CLIP/truth.npz    queries (N, 3), tracks (N, T, 2) and visible (N, T), in its pixels
WORK/CLIP/run/         the fitted run
"""

from collections.abc import Sequence
from importlib.resources import files
from pathlib import Path
from typing import NamedTuple

import imageio.v3 as iio
import numpy as np

from omni.config import load_config
from omni.pipeline.optimize import fit, preprocess_video
from omni.pipeline.run import Run
from omni.runtime.files import atomic_path, make_folder
from scripts.error_model.footage import add_flaws, encode_video
from scripts.error_model.scenes import sample_scene
from scripts.synthetic.clip import render
from scripts.synthetic.degradation import degrade_clip

__all__ = ["RECIPES", "Recipe", "build_run", "read_photographs", "render_clip"]

PHOTOGRAPHS = (
    *("astronaut.png", "brick.png", "camera.png", "chelsea.png", "coffee.png"),
    *("grass.png", "gravel.png", "ihc.png", "rocket.jpg"),
)
"""Files of scikit-image, which documents each as CC0 or without copyright restrictions."""

NUM_QUERIES = 600
"""Number of queries in a clip, of which half are on objects."""

NUM_QUERY_FRAMES = 6
"""Number of frames in which they lie."""


class Recipe(NamedTuple):
    """A training clip.

    Attributes:
        layout: Key of `scenes.LAYOUTS`.
        seed: Seed of everything else.
        num_frames: Its length.
        size: Size (H, W) at which it is rendered.
        max_scale: Largest factor by which its video may be enlarged.
    """

    layout: str
    seed: int
    num_frames: int
    size: tuple[int, int] = 192, 256
    max_scale: int = 2

    @property
    def name(self) -> str:
        """Name of its folder."""
        return f"{self.seed}-{self.layout}"


_CYCLE = "outdoors limbs mixed walk outdoors limbs desk walk travel mixed wheels limbs".split()
_OTHERS = "patterns travel markers walk limbs outdoors patterns markers".split()

RECIPES = (
    *(Recipe(_CYCLE[k], 1000 + k, 16 + 4 * (k % 5)) for k in (1, 2, 5, 10)),
    *(Recipe("markers", seed, 16 + 4 * (seed % 5)) for seed in (1064, 1065)),
    # The variety of the scenes matters more than their size.
    *(
        Recipe(layout, 1100 + k, 14 + 3 * (k % 4), (144, 192), max_scale=1)
        for k, layout in enumerate(_CYCLE + _OTHERS + _CYCLE[:7])
    ),
    *(Recipe("backdrop", 1200 + k, 12, (144, 192), max_scale=1) for k in range(6)),
    *(Recipe("blank", 1300 + k, 12, (144, 192), max_scale=1) for k in range(6)),
    *(Recipe("screen", 1400 + k, 10, (144, 192), max_scale=1) for k in range(5)),
    *(Recipe("throws", 1500 + k, 8, (144, 192), max_scale=1) for k in range(5)),
    *(Recipe("insects", 1600 + k, 12 + 4 * (k % 2), (144, 192), max_scale=1) for k in range(12)),
    *(Recipe("shadows", 1700 + k, 12, (144, 192), max_scale=1) for k in range(5)),
    Recipe("outdoors", 2001, 100, (128, 176), max_scale=1),
    Recipe("desk", 2002, 120, (128, 176), max_scale=1),
    Recipe("limbs", 2003, 100, (128, 176), max_scale=1),
)
"""The clips of the shipped model."""


def read_photographs() -> list[np.ndarray]:
    """Return the uint8 RGB images (H, W, 3) from which textures are cut."""
    folder = files("skimage") / "data"
    return [iio.imread((folder / name).read_bytes(), mode="RGB") for name in PHOTOGRAPHS]


def render_clip(recipe: Recipe, folder: Path, photographs: Sequence[np.ndarray]) -> None:
    """Write the video and the ground truth of a clip."""
    rng = np.random.default_rng(recipe.seed)
    is_long = recipe.num_frames > 64
    speed = rng.uniform(0.3, 0.7) if is_long else rng.uniform(0.5, 1.5)
    scene = sample_scene(recipe.layout, recipe.size, speed, photographs, rng)
    clip = render(scene, recipe.num_frames, recipe.layout, recipe.seed)
    filmed = degrade_clip(clip, recipe.seed) if rng.random() < 0.45 else clip

    frames = [0, *rng.integers(recipe.num_frames, size=NUM_QUERY_FRAMES - 1)]
    queries = rng.permutation(filmed.queries(NUM_QUERIES * recipe.num_frames))
    queries = queries[np.isin(queries[:, 0], frames)][:NUM_QUERIES]
    tracks, visible = filmed.track(queries)

    make_folder(folder)
    scale = encode_video(folder / "clip.mp4", add_flaws(filmed.video, rng), recipe.max_scale, rng)
    with atomic_path(folder / "truth.npz") as path:
        np.savez(path, queries=queries * (1, scale, scale), tracks=tracks * scale, visible=visible)


def build_run(recipe: Recipe, folder: Path) -> Run:
    """Render and fit a clip with the `cpu` preset, as far as that is not done."""
    if not (folder / "truth.npz").exists():
        render_clip(recipe, folder, read_photographs())
    settings = ["threads=1", "flow.workers=1", "device=cpu"]
    if np.random.default_rng((recipe.seed, 1)).random() < 0.3:  # the model also serves without them
        settings += ["objects.provider=none", "descriptors.provider=none"]
    config = load_config("cpu", settings)
    run = preprocess_video(folder / "clip.mp4", folder / "run", config=config)
    fit(run)
    return run
