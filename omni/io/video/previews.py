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

__all__ = ["check_preview_path", "read_preview", "write_preview"]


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
    path: Path, frames: Iterable[np.ndarray], fps: float, numbers: np.ndarray | None = None
) -> None:
    """Write frames in the format given by the file extension, showing progress.

    Args:
        path: An `.mp4` video, a looping `.gif` or `.webp`, or a pattern `NAME.####.png`.
        frames: One or more (h, w, 3) uint8 RGB frames.
        fps: Frames per second.
        numbers: (T,) frame numbers for the PNG file names. Defaults to counting from 0.

    Raises:
        OmniError: The format is unsupported, or a file cannot be written.
    """
    check_preview_path(path)
    make_folder(path.parent)
    with progress_bar(path.name, None if numbers is None else len(numbers), unit="frames") as bar:
        _write_frames(path, with_progress(frames, bar.update), fps, numbers)


def _write_frames(
    path: Path, frames: Iterable[np.ndarray], fps: float, numbers: np.ndarray | None
) -> None:
    suffix = path.suffix.lower()
    if suffix == ".mp4":
        write_video(path, frames, fps, fast=True)
    elif suffix in (".gif", ".webp"):
        images = list(frames)
        # GIF stores hundredths of a second. Round the end times, so that errors do not accumulate.
        ends = np.rint(np.arange(len(images) + 1) * 100 / fps)
        durations_ms = (10 * np.diff(ends)).astype(int).tolist()
        with atomic_path(path) as temporary:
            iio.imwrite(temporary, images, plugin="pillow", duration=durations_ms, loop=0)
    else:
        written = []
        for index, frame in enumerate(frames):
            number = index if numbers is None else numbers[index]
            write_png(format_frame_path(path, number), frame)
            written.append(number)
        warn_about_leftovers(path, written)
