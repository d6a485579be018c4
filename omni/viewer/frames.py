"""Video frames for display in the viewer."""

from functools import cached_property
from pathlib import Path

import numpy as np
from PIL import Image

from omni.errors import OmniError
from omni.io.images.encoding import decode_image, encode_image
from omni.io.video.source import open_video
from omni.storage.layout import RunPaths
from omni.storage.store import Store

__all__ = ["DisplayFrames", "encode_jpeg"]

_JPEG_QUALITY = 88
"""Quality, from 0 to 100, of the frames that are sent to the browser."""


def encode_jpeg(image: np.ndarray) -> bytes:
    """Encode an (H, W, 3) uint8 RGB image as JPEG."""
    return encode_image(image, ".jpg", quality=_JPEG_QUALITY)


class DisplayFrames:
    """The frames of a run, cached as JPEG.

    Frames come from the run's full-size `plate.mp4` if it exists, and otherwise from the store.

    Args:
        folder: Run folder.
        store: Preprocessed data of that run.
    """

    def __init__(self, folder: Path, store: Store):
        self._video_path = RunPaths(folder).plate
        self._store = store

    def check_index(self, index: int) -> None:
        """Raise `OmniError` unless `index` is a valid zero-based frame index."""
        if not 0 <= index < self._store.num_frames:
            raise OmniError(f"invalid frame {index}: use 0 to {self._store.num_frames - 1}")

    def get_jpeg(self, index: int) -> bytes:
        """Return a frame as JPEG. It may be smaller than the video; the browser scales it."""
        self.check_index(index)
        return self._jpegs[index]

    def get_array(self, index: int) -> np.ndarray:
        """Return a frame as (H, W, 3) uint8 RGB at the video's size."""
        image = Image.fromarray(decode_image(self.get_jpeg(index), "RGB"))
        return np.array(image.resize(self._store.video_size[::-1]))

    @cached_property
    def _jpegs(self) -> list[bytes]:
        store = self._store
        region = store.region
        video = open_video(self._video_path) if self._video_path.is_file() else None
        frames = iter(store.frames)
        if video is not None and len(video) == store.num_frames:
            frames = iter(video)
        elif region.extent != region.video or region.scale > 1:
            frames = map(store.to_video_size, frames)
        # Remove the padding that H.264 requires for odd frame sizes.
        height, width = store.video_size
        return [encode_jpeg(frame[:height, :width]) for frame in frames]
