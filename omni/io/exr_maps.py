"""Write dense per-pixel maps as a sequence of multichannel EXR files."""

from collections.abc import Iterator
from pathlib import Path

import numpy as np

from omni.errors import OmniError
from omni.io.images.numbering import format_frame_path, warn_about_leftovers
from omni.io.images.writing import write_image

__all__ = ["check_exr_pattern", "write_maps"]


def check_exr_pattern(pattern: Path) -> None:
    """Raise where a name is not one of EXR files that `write_maps` could write.

    Raises:
        OmniError: it has another extension, or no place for the number.
    """
    if format_frame_path(pattern, 0) == pattern or pattern.suffix.lower() != ".exr":
        raise OmniError(f"{pattern} must name an EXR for each frame: write it as NAME.####.exr")


def write_maps(
    pattern: Path, numbers: np.ndarray, maps: Iterator[dict[str, np.ndarray]], half: bool = False
) -> list[Path]:
    """One EXR for each frame, each written whole.

    Args:
        pattern: such as `st.%04d.exr` or `st.####.exr`.
        numbers: (T,) of the frames.
        maps: channels (H, W) by name, for each frame.
        half: 16 instead of 32 bits: too few for places in large pictures, enough for motion.

    Raises:
        OmniError: the pattern has no place for the number, or a file cannot be written.
    """
    check_exr_pattern(pattern)
    written = []
    for number, channels in zip(np.rint(numbers).astype(int).tolist(), maps, strict=True):
        written.append(format_frame_path(pattern, number))
        pixels = np.stack(list(channels.values()), -1).astype(np.float32)
        write_image(written[-1], pixels, names=tuple(channels), half=half)
    warn_about_leftovers(pattern, numbers)
    return written
