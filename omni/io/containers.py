"""Open the container of a video or an animation with PyAV."""

from pathlib import Path

import av
from av.container import InputContainer

from omni.errors import OmniError

__all__ = ["open_container"]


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
        raise OmniError(
            f"{path} is not a readable video ({reason}): check that it plays in a "
            "video player, then convert it with `ffmpeg -i INPUT output.mp4`"
        ) from None
