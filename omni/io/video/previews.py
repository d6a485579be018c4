"""Writing pictures one after the other: as video, animation, or a numbered file each."""

from collections.abc import Iterable
from pathlib import Path

import numpy as np
from PIL import Image

from omni.errors import OmniError
from omni.io.images.encoding import write_png
from omni.io.images.numbering import format_frame_path, warn_about_leftovers
from omni.io.video.writing import write_video
from omni.runtime.files import atomic_path, make_folder, make_write_error
from omni.runtime.progress import progress_bar, with_progress

__all__ = ["check_preview_path", "write_preview"]


def check_preview_path(path: Path) -> None:
    """Raise where `write_preview` could not write a file of this name.

    Raises:
        OmniError: it has another extension, or a PNG no place for the number.
    """
    numbered = path.suffix.lower() == ".png" and format_frame_path(path, 0) != path
    if path.suffix.lower() not in (".mp4", ".gif", ".webp") and not numbered:
        raise OmniError(f"{path}: pictures are written as .mp4, .gif, .webp or NAME.####.png")


def write_preview(
    path: Path, pictures: Iterable[np.ndarray], fps: float, numbers: np.ndarray | None = None
) -> None:
    """Write pictures (h, w, 3) uint8 RGB by the extension of a file.

    Args:
        path: `.mp4`; `.gif` or `.webp`, which repeat; or `NAME.####.png`, a file for each.
        pictures: at least one.
        fps: frames per second.
        numbers: of the frames, for `NAME.####.png` and the progress; default from 0.

    Raises:
        OmniError: another extension, or it cannot be written.
    """
    check_preview_path(path)
    make_folder(path.parent)
    with progress_bar(path.name, None if numbers is None else len(numbers), unit="frames") as bar:
        _write(path, with_progress(pictures, bar.update), fps, numbers)


def _write(
    path: Path, pictures: Iterable[np.ndarray], fps: float, numbers: np.ndarray | None
) -> None:
    suffix = path.suffix.lower()
    if suffix == ".mp4":
        write_video(path, pictures, fps)
    elif suffix in (".gif", ".webp"):
        first, *others = (Image.fromarray(picture) for picture in pictures)
        # GIF counts in hundredths of a second; rounded one by one they would add up.
        ends = np.rint(np.arange(len(others) + 2) * 100 / fps)
        pause = (10 * np.diff(ends)).astype(int).tolist()
        try:
            with atomic_path(path) as temporary:
                first.save(temporary, save_all=True, append_images=others, duration=pause, loop=0)
        except OSError as error:
            raise make_write_error(path, error) from None
    else:
        written = []
        for index, picture in enumerate(pictures):
            number = index if numbers is None else numbers[index]
            write_png(format_frame_path(path, number), picture)
            written.append(number)
        warn_about_leftovers(path, written)
