"""Find out how the video of a run stores its pixels."""

from contextlib import suppress

from omni.errors import OmniError
from omni.geometry.raster import Raster
from omni.io.video.media import read_raster
from omni.io.video.relocation import find_input
from omni.storage.manifest import parse_raster
from omni.storage.store import Store

__all__ = ["find_raster"]


def find_raster(store: Store) -> Raster | None:
    """Return the raster of a run's video, or None if it is displayed as it is stored.

    If the manifest does not state it, it comes from the header of the video, as long as that is
    in its place.
    """
    if "raster" in store.manifest["video"]:
        return parse_raster(store.manifest["video"])
    with suppress(OmniError, OSError):
        if recorded := store.manifest.get("source", {}).get("path"):
            return read_raster(find_input(recorded, store.run), store.video_size)
    return None
