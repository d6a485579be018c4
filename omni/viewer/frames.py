"""Video frames for display in the viewer."""

import io
import threading
from collections.abc import Callable, Iterator
from contextlib import suppress
from dataclasses import replace
from functools import partial
from itertools import islice
from pathlib import Path

import av
import numpy as np
from PIL import Image

from omni.errors import OmniError
from omni.io.images.encoding import encode_image
from omni.io.video.previews import read_preview
from omni.io.video.source import VideoSource
from omni.pipeline.videos import open_source_video
from omni.runtime.threads import locked_cache
from omni.storage.layout import RunPaths
from omni.storage.store import Store

__all__ = ["DisplayFrames", "encode_jpeg"]

_JPEG_QUALITY = 88
"""Quality, from 0 to 100, of the frames that are sent to the browser."""

_GROUP_FRAMES = 32
"""Number of frames of a long video that are decoded after one seek."""

_CACHED_GROUPS = 32
"""Number of such groups that are kept."""


def encode_jpeg(image: np.ndarray) -> bytes:
    """Encode an (H, W, 3) uint8 RGB image as JPEG."""
    return encode_image(image, ".jpg", quality=_JPEG_QUALITY)


def _encode_group(video: VideoSource, group: int) -> list[bytes]:
    frames = video.frames[group * _GROUP_FRAMES :][:_GROUP_FRAMES]
    return list(map(encode_jpeg, replace(video, frames=frames)))


class DisplayFrames:
    """The frames of a run, decoded as far as they are needed, and cached as JPEG.

    Frames come from the run's full-size `plate.mp4` if it exists, and otherwise from the store.
    Those of a long video come from that itself if it is at hand, and only the latest are cached.

    Args:
        folder: Run folder.
        store: Preprocessed data of that run.
    """

    def __init__(self, folder: Path, store: Store):
        self._video_path = RunPaths(folder).plate
        self._store = store
        self._jpegs: list[bytes] = []
        self._remaining = self._encode_frames()
        self._lock = threading.Lock()
        self._get_group: Callable[[int], list[bytes]] | None = None
        with suppress(OmniError):
            if store.spans:
                encode = partial(_encode_group, open_source_video(folder))
                self._get_group = locked_cache(encode, _CACHED_GROUPS)

    def check_index(self, index: int) -> None:
        """Raise `OmniError` unless `index` is a valid zero-based frame index."""
        if not 0 <= index < self._store.num_frames:
            raise OmniError(f"invalid frame {index}: use 0 to {self._store.num_frames - 1}")

    def get_jpeg(self, index: int) -> bytes:
        """Return a frame as JPEG. It may be smaller than the video; the browser scales it."""
        self.check_index(index)
        if self._get_group:
            return self._get_group(index // _GROUP_FRAMES)[index % _GROUP_FRAMES]
        with self._lock:
            # Reading past the last frame closes the file.
            self._jpegs += islice(self._remaining, max(0, index + 2 - len(self._jpegs)))
        if index >= len(self._jpegs):
            raise OmniError(f"{self._video_path} is damaged: delete it, and reload the viewer")
        return self._jpegs[index]

    def get_array(self, index: int) -> np.ndarray:
        """Return a frame as (H, W, 3) uint8 RGB at the video's size."""
        image = Image.open(io.BytesIO(self.get_jpeg(index)))
        return np.array(image.resize(self._store.video_size[::-1]))

    def _encode_frames(self) -> Iterator[bytes]:
        store = self._store
        region = store.region
        frames = iter(store.frames)
        if self._has_plate():
            frames = read_preview(self._video_path)
        elif region.extent != region.video or region.scale > 1:
            frames = map(store.to_video_size, frames)
        # Remove the padding that H.264 requires for odd frame sizes.
        height, width = store.video_size
        for frame in frames:
            yield encode_jpeg(frame[:height, :width])

    def _has_plate(self) -> bool:
        with (
            suppress(OSError, av.FFmpegError),
            av.open(str(self._video_path), format="mp4") as video,
        ):
            return [stream.frames for stream in video.streams.video] == [self._store.num_frames]
        return False
