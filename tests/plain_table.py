"""A small clip of a plain table on a textured floor, with a moving shadow and a moving block."""

from typing import NamedTuple

import numpy as np
from footage import SIZE, pan
from scipy.ndimage import shift

from omni.config import load_config
from omni.pipeline.preprocessing import prepare

NUM_FRAMES = 9
SETTINGS = """
    data.resolution=0 flow.provider=dis flow.workers=1 flow.key_frame_motion=0 threads=1
    descriptors.provider=none objects.provider=none objects.cutouts=0 sampling.num_tracks=800
    flow.zero_static_background=false
""".split()
"""Without the static background, the flow follows the shadow as it does on real footage."""


class Table(NamedTuple):
    """Frames (T, h, w, 3) and the masks (T, h, w) of the visible part of the table."""

    frames: np.ndarray
    masks: np.ndarray


def render_table(camera=0, slide=0, grain=None):
    """Render the clip, given speeds along x in pixels per frame.

    `camera` moves everything, `slide` the table alone, and `grain` a faint texture on it.
    """
    rng = np.random.default_rng(0)
    y, columns = np.indices(SIZE)
    pattern = rng.normal(0, 6, (SIZE[0] // 2, SIZE[1] // 2)).repeat(2, 0).repeat(2, 1)
    frames = pan(NUM_FRAMES, -camera, 0)[..., None] * (0.6, 0.4, 0.25)
    masks = []
    for t, frame in enumerate(frames):
        x = columns - camera * t
        coverage = (44 - abs(x - 58 - slide * t)).clip(0, 1) * (abs(y - 52) < 32)
        table = coverage > 0.5
        top = 210 - 60 * np.exp(-((np.hypot(x - 40 - 3 * t, y - 62) / 16) ** 2))
        if grain is not None:
            top += shift(pattern, (0, grain * t), mode="grid-wrap")
        frame += coverage[..., None] * (top[..., None] - frame)

        block = (abs(x - 40 - 3 * t) < 8) & (abs(y - 34) < 8)
        frame[block] = 20, 40, 200
        masks.append(table & ~block)
    frames += rng.normal(0, 0.7, frames.shape)
    return Table(np.rint(frames).clip(0, 255).astype(np.uint8), np.array(masks))


def preprocess_table(folder, table, *settings):
    """Return the store of a clip."""
    folder.mkdir(exist_ok=True)
    np.save(folder / "clip.npy", table.frames)
    config = load_config("cpu", [*SETTINGS, *settings])
    return prepare(folder / "clip.npy", folder / "run", config, progress=False)


def label_as_static(store, masks):
    """Store masks (T, h, w) as those of one static surface."""
    with store.stage("surfaces", "key", {"surfaces": (masks.shape, np.uint8)}, len(masks)) as stage:
        stage.arrays["surfaces"][:] = masks
        stage.meta["static"] = [1]


def label_objects(store, labels, is_planned=True):
    """Store labels (T, h, w) of objects, as for tracking, or else as an application does."""
    with store.stage("objects", "key", {"objects": (labels.shape, np.uint8)}, len(labels)) as stage:
        stage.arrays["objects"][:] = labels
    if is_planned:
        store.update_manifest(planned=[*store.manifest["planned"], "objects"])
