"""Show the user what a selection of objects covers."""

import logging
import math
import tempfile
from collections.abc import Mapping
from contextlib import suppress
from pathlib import Path

import numpy as np
from PIL import Image, ImageDraw

from omni.errors import OmniError
from omni.geometry.coords import resize_frame
from omni.geometry.labels import find_bounding_box, resize_nearest
from omni.geometry.subsampling import evenly_spaced_indices
from omni.io.images.encoding import encode_image
from omni.io.video.source import VideoSource
from omni.runtime.files import make_folder, write_atomic
from omni.storage.layout import RunPaths
from omni.storage.store import UNKNOWN_LABEL
from omni.viz.objects import draw_objects

__all__ = ["draw_selection", "save_selection"]

MAX_TILES = 4
"""Number of frames that are shown."""

TILE_SIDE_PX = 480
"""Long side of the part of the image that shows one frame."""

MIN_VIEW_FRACTION = 0.3
"""Smallest part of a frame's sides that is shown, so that a small object has some context."""

VIEW_MARGIN = 1.3
"""Size of the view relative to the selection."""

log = logging.getLogger(__name__)


def save_selection(folder: Path, source: VideoSource, masks: Mapping[int, np.ndarray]) -> None:
    """Write `draw_selection` into a run folder, or else a temporary one, and log the path.

    The image does not go beside a command's output, where it could join a sequence of frames.
    """
    image = draw_selection(source, masks)
    if image is None:
        return
    data = encode_image(np.asarray(image), ".jpg", quality=90)
    path = RunPaths(folder).selection
    with suppress(OSError, OmniError):  # the command can do without it
        try:
            make_folder(folder)
            write_atomic(path, data)
        except OSError, OmniError:  # a run may be read-only
            path = Path(tempfile.mkdtemp(prefix="omni-")) / path.name
            write_atomic(path, data)
        log.info("check the selection in %s", path)


def draw_selection(source: VideoSource, masks: Mapping[int, np.ndarray]) -> Image.Image | None:
    """Draw close-ups of the objects in a few frames, or return None if there are no objects.

    Args:
        source: The video.
        masks: (H, W) uint8 labels by frame index. The first that shows an object is always drawn.
    """
    frames = [t for t, labels in masks.items() if _drop_unknown(labels).any()]
    if not frames:
        return None
    shown = sorted(frames[k] for k in evenly_spaced_indices(len(frames), MAX_TILES))
    tiles = [_draw_tile(source, t, _drop_unknown(masks[t])) for t in shown]
    columns = math.ceil(math.sqrt(len(tiles)))
    width, height = tiles[0].size
    sheet = Image.new("RGB", (columns * width, math.ceil(len(tiles) / columns) * height))
    for index, tile in enumerate(tiles):
        sheet.paste(tile, (index % columns * width, index // columns * height))
    return sheet


def _drop_unknown(labels: np.ndarray) -> np.ndarray:
    return labels * (labels != UNKNOWN_LABEL)


def _draw_tile(source: VideoSource, t: int, labels: np.ndarray) -> Image.Image:
    """Draw a view of frame `t`, with the frame's aspect ratio, that holds all (H, W) labels."""
    (frame,) = source.read(np.array([t]))
    size = np.array(labels.shape)
    low, high = np.array([(side.start, side.stop) for side in find_bounding_box(labels > 0)]).T
    fraction = np.clip(VIEW_MARGIN * ((high - low) / size).max(), MIN_VIEW_FRACTION, 1)
    extent = np.ceil(fraction * size).astype(int)
    top, left = np.clip((low + high - extent) // 2, 0, size - extent)
    view = np.s_[top : top + extent[0], left : left + extent[1]]
    height, width = np.ceil(size * TILE_SIDE_PX / size.max()).astype(int).tolist()
    resized = resize_frame(frame[view], (height, width))
    tile = Image.fromarray(draw_objects(resized, resize_nearest(labels[view], (height, width))))
    ImageDraw.Draw(tile).text((6, 4), f"T = {t}", font_size=14, stroke_width=2, stroke_fill="black")
    return tile
