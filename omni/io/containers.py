"""Open the container of a video or an animation with PyAV."""

from pathlib import Path

import av
from av.container import InputContainer

from omni.errors import OmniError

__all__ = ["UNREADABLE_REMEDY", "open_container"]

UNREADABLE_REMEDY = (
    "if it holds arrays or bare pixels, as HDF5, .raw and .yuv files do, save the frames as an "
    ".npy array (T, H, W) or a TIFF stack. If it plays in a video player, convert it with "
    "`ffmpeg -i INPUT output.mp4`"
)
"""Advice for a file in which FFmpeg finds no frames."""


def open_container(path: Path) -> InputContainer:
    """Open an untrusted media file.

    Raises:
        OmniError: The file cannot be read.
    """
    try:
        # The whitelist keeps playlists disguised as videos from reaching the network.
        return av.open(str(path.absolute()), options={"protocol_whitelist": "file"})
    except (av.FFmpegError, OSError, ValueError) as error:
        reason = getattr(error, "strerror", None) or error
        raise OmniError(f"{path} is not a readable video ({reason}): {UNREADABLE_REMEDY}") from None
