"""Convert tracks to the pixels that another program counts."""

from dataclasses import replace
from pathlib import Path
from typing import Literal

from omni.geometry.raster import Raster
from omni.io.tracks.data import ENTRY_BYTES, TrackData
from omni.runtime.memory import require_memory

__all__ = ["Pixels", "convert_pixels"]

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
    if image is not None:
        raster = _match_image(image, raster, tracks.size)
    elif raster is not None and pixels == "extracted":
        raster = raster.drop_border()
    if raster is None:
        return tracks if pixels == "displayed" else replace(tracks, raster=None)

    require_memory(
        ENTRY_BYTES * tracks.visible.size, "converting to stored pixels", "export fewer tracks"
    )
    queries = tracks.query_points.copy()
    queries[:, :0:-1] = raster.to_stored(queries[:, :0:-1])
    return replace(
        tracks.resized(raster.aperture_size),
        tracks=raster.to_stored(tracks.tracks),
        query_points=queries,
        size=raster.stored_size,
        raster=tracks.raster,
    )


def _match_image(image: Path, raster: Raster | None, size: tuple[int, int]) -> Raster | None:
    """Return the raster that a frame was saved in, or None if it has the displayed `size`."""
    from omni.io.images.reading import read_image_raster, read_image_size
    from omni.io.video.source import check_size

    own = read_image_raster(image)
    displayed = read_image_size(image)
    for candidate in (raster.drop_border(), raster) if raster else ():
        if candidate.stored_size == (own.stored_size if own else displayed):
            return candidate
    check_size(str(image), displayed, size)
    return None
