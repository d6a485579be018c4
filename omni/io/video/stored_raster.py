"""Find out how the video of a run stores its pixels."""

from contextlib import suppress
from dataclasses import replace
from pathlib import Path

import numpy as np

from omni.errors import OmniError
from omni.geometry.raster import Raster
from omni.io.video.media import read_raster
from omni.io.video.relocation import find_input
from omni.storage.manifest import parse_raster
from omni.storage.store import Store

__all__ = ["add_aperture_rounding", "find_raster"]


def find_raster(store: Store) -> Raster | None:
    """Return the raster of a run's video, or None if it is displayed as it is stored.

    If the manifest does not state it, it comes from the header of the video, as long as that is
    in its place.
    """
    video = store.manifest["video"]
    raster = parse_raster(video) if "raster" in video else None
    if "raster" in video and (raster is None or "aperture_rounding" in video["raster"]):
        return raster
    with suppress(OmniError, OSError):
        if recorded := store.manifest.get("source", {}).get("path"):
            path = find_input(recorded, store.run)
            return add_aperture_rounding(raster or read_raster(path, store.video_size), path)
    return raster


def add_aperture_rounding(raster: Raster | None, video: Path) -> Raster | None:
    """Complete the raster of a video with what FFmpeg makes of its clean aperture.

    FFmpeg rounds the corner and the size down to whole chroma samples, before it rotates the frame.

    Raises:
        OmniError: The video is unreadable.
    """
    if raster is None or raster.aperture_size == raster.stored_size:
        return raster
    from omni.io.video.decoding import decode_frames

    for frame, display in decode_frames(video, range(1)):
        stored = frame.height, frame.width
        if display.to_raster(stored) != raster:  # another video has taken its place
            break
        side = 16  # a whole number of samples in every pixel format
        steps = side // frame.format.chroma_height(side), side // frame.format.chroma_width(side)
        corner = np.array(display.border[::2])
        size = np.array(display.crop_size(stored))
        corner, size = corner - corner % steps, size - size % steps
        (top, left), (bottom, right) = corner.tolist(), (stored - corner - size).tolist()
        if size.all():
            cropped = replace(display, border=(top, bottom, left, right)).to_raster(stored)
            window = cropped.aperture if cropped else (0, 0, *raster.stored_size[::-1])
            rounding = tuple(np.subtract(window, raster.aperture).tolist())
            return replace(raster, aperture_rounding=rounding)
    return raster
