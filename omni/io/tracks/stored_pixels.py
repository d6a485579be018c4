"""Convert tracks to the pixels that another program counts."""

from dataclasses import replace
from pathlib import Path
from typing import Literal

import numpy as np

from omni.geometry.coords import inside
from omni.geometry.raster import Raster, Window
from omni.io.tracks.data import ENTRY_BYTES, TrackData
from omni.runtime.memory import require_memory

__all__ = ["Pixels", "convert_pixels", "undo_aperture_rounding"]

Pixels = Literal["displayed", "stored", "extracted"]
"""omni's own pixels; those of the whole stored frame, for programs that open the footage; or the
stored ones within the clean aperture, for programs that read frames as FFmpeg extracts them."""


def convert_pixels(tracks: TrackData, pixels: Pixels, image: Path | None = None) -> TrackData:
    """Convert the positions, their errors, the queries and the size, for the writer of a format.

    Args:
        tracks: Tracks in displayed pixels.
        pixels: The pixels that the program counts.
        image: One of the frames that the program will read. Its size overrides `extracted`.

    Returns:
        The tracks. Unless `pixels` is `displayed`, they have a `raster` only if it was applied.

    Raises:
        OmniError: The image has another size than the video, or the memory does not suffice.
    """
    raster = tracks.raster
    if raster is not None and raster.displayed_size != tracks.size:  # a transform has changed it
        return convert_pixels(replace(tracks, raster=None), pixels, image)
    if pixels == "displayed":
        raster = None
    window = None
    if image is not None:
        window = _match_image(image, raster, tracks.size)
    elif raster is not None:
        window = raster.extracted if pixels == "extracted" else _get_whole_frame(raster)
    if raster is None or window is None:
        return tracks if pixels == "displayed" else replace(tracks, raster=None)

    require_memory(
        ENTRY_BYTES * tracks.visible.size, "converting to stored pixels", "export fewer tracks"
    )
    x, y, width, height = window
    xy = raster.to_stored(tracks.tracks, (x, y))
    queries = tracks.query_points.copy()
    queries[:, :0:-1] = raster.to_stored(queries[:, :0:-1], (x, y))
    visible = tracks.visible
    if window == raster.extracted != raster.aperture:  # FFmpeg cuts off a row or a column
        visible = visible & inside(xy, (height, width))
    return replace(
        tracks.resized(raster.aperture_size),
        tracks=xy,
        visible=visible,
        query_points=queries,
        size=(height, width),
        raster=raster,
    )


def undo_aperture_rounding(data: dict[str, np.ndarray]) -> dict[str, np.ndarray]:
    """Return the untrusted arrays of a file, with `extracted` pixels moved into the aperture.

    The files for CoTracker and MoSca have those, and no format version. Malformed arrays are left
    for their readers to refuse.
    """
    rounding, aperture = (data.get(name, np.zeros(0)) for name in ("aperture_rounding", "aperture"))
    if "format_version" in data or {rounding.shape, aperture.shape} != {(4,)} or not rounding.any():
        return data
    x, y = rounding[:2]
    moved = {"size": aperture[:1:-1]}
    for name, shift in ("tracks", (x, y)), ("query_points", (0, y, x)):
        if name in data and data[name].shape[-1:] == (len(shift),):
            moved[name] = data[name] + np.array(shift, np.float32)
    return data | moved


def _get_whole_frame(raster: Raster) -> Window:
    return 0, 0, raster.stored_size[1], raster.stored_size[0]


def _match_image(image: Path, raster: Raster | None, size: tuple[int, int]) -> Window | None:
    """Return the stored pixels that a frame shows, or None if it has the displayed `size`."""
    from omni.io.images.reading import read_image_raster, read_image_size
    from omni.io.video.source import check_size

    own = read_image_raster(image)
    displayed = read_image_size(image)
    for window in (raster.extracted, raster.aperture, _get_whole_frame(raster)) if raster else ():
        if window[:1:-1] == (own.stored_size if own else displayed):
            return window
    check_size(str(image), displayed, size)
    return None
