"""Write previews as a video, an animated image or a PNG sequence, and read the videos."""

from collections.abc import Iterable, Iterator
from pathlib import Path

import av
import imageio.v3 as iio
import numpy as np

from omni.errors import OmniError, wrap_errors
from omni.io.images.encoding import write_png
from omni.io.images.numbering import format_frame_path, warn_about_leftovers
from omni.io.video.pixels import frame_to_image
from omni.io.video.writing import write_video
from omni.runtime.files import atomic_path, make_folder
from omni.runtime.progress import progress_bar, with_progress

__all__ = ["MAX_ANIMATION_FPS", "check_preview_path", "read_preview", "write_preview"]

MAX_ANIMATION_FPS = 50
"""Browsers slow an animated image down to 10 fps if it is any faster."""


def check_preview_path(path: Path) -> None:
    """Check that `write_preview` supports an output path.

    Raises:
        OmniError: The extension is unsupported, or a PNG name has no frame number placeholder.
    """
    numbered = path.suffix.lower() == ".png" and format_frame_path(path, 0) != path
    if path.suffix.lower() not in (".mp4", ".gif", ".webp") and not numbered:
        raise OmniError(
            f"unsupported preview output {path}: use .mp4, .gif, .webp or NAME.####.png"
        )


def read_preview(path: Path) -> Iterator[np.ndarray]:
    """Yield the (h, w, 3) uint8 RGB frames of an `.mp4` file that omni wrote, as they are decoded.

    Raises:
        OmniError: The file is unreadable.
    """
    with (
        wrap_errors(f"{path} is damaged", "delete it, and write it again with `omni visualize`"),
        av.open(str(path), format="mp4") as video,
    ):
        yield from map(frame_to_image, video.decode(video=0))


def write_preview(
    path: Path, frames: Iterable[np.ndarray], fps: float, numbers: np.ndarray
) -> None:
    """Write frames in the format given by the file extension, showing progress.

    Args:
        path: An `.mp4` video, a looping `.gif` or `.webp`, or a pattern `NAME.####.png`.
        frames: One or more (h, w, 3) uint8 RGB frames.
        fps: Frames per second.
        numbers: (T,) frame numbers for the PNG file names.

    Raises:
        OmniError: The format is unsupported, or a file cannot be written.
    """
    check_preview_path(path)
    make_folder(path.parent)
    suffix = path.suffix.lower()
    with progress_bar(path.name, len(numbers), unit="frames") as bar:
        frames = with_progress(frames, bar.update)
        if suffix == ".mp4":
            write_video(path, frames, fps, fast=True)
        elif suffix == ".png":
            for number, frame in zip(numbers, frames, strict=True):
                write_png(format_frame_path(path, number), frame)
            warn_about_leftovers(path, numbers)
        else:
            # GIF stores hundredths of a second. Rounding the end times keeps errors from adding up.
            ends = np.rint(np.arange(len(numbers) + 1) * 100 / min(fps, MAX_ANIMATION_FPS))
            durations_ms = (10 * np.diff(ends)).astype(int).tolist()
            images = list(frames)
            with atomic_path(path) as temporary:
                iio.imwrite(temporary, images, plugin="pillow", duration=durations_ms, loop=0)
