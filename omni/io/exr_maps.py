"""Write dense per-pixel maps as a sequence of multichannel EXR files."""

from collections.abc import Iterator
from pathlib import Path

import numpy as np

from omni.errors import OmniError
from omni.io.images.numbering import format_frame_path, warn_about_leftovers
from omni.io.images.writing import write_image

__all__ = ["check_exr_pattern", "write_maps"]


def check_exr_pattern(pattern: Path) -> None:
    """Check that a path is a valid output pattern for `write_maps`.

    Raises:
        OmniError: The extension is not `.exr`, or the name has no frame number placeholder.
    """
    if format_frame_path(pattern, 0) == pattern or pattern.suffix.lower() != ".exr":
        raise OmniError(f"output {pattern} is not an EXR sequence pattern: use NAME.####.exr")


def write_maps(
    pattern: Path,
    numbers: np.ndarray,
    maps: Iterator[dict[str, np.ndarray]],
    half: bool = False,
    refined: bool | None = None,
) -> list[Path]:
    """Write one EXR file per frame, each atomically.

    Args:
        pattern: Output pattern, such as `st.%04d.exr` or `st.####.exr`.
        numbers: (T,) frame numbers for the file names.
        maps: For each frame, (H, W) arrays keyed by channel name.
        half: Store 16-bit floats. These are precise enough for motion vectors, but not for absolute
            positions in large frames.
        refined: `Tracks.refined` of maps that come from tracks, for the attribute `omni/refined`.

    Returns:
        The paths of the written files.

    Raises:
        OmniError: The pattern is invalid, or a file cannot be written.
    """
    check_exr_pattern(pattern)
    written = []
    attributes = {} if refined is None else {"omni/refined": int(refined)}
    for number, channels in zip(np.rint(numbers).astype(int).tolist(), maps, strict=True):
        written.append(format_frame_path(pattern, number))
        pixels = np.stack(list(channels.values()), -1).astype(np.float32)
        write_image(written[-1], pixels, names=tuple(channels), half=half, attributes=attributes)
    warn_about_leftovers(pattern, numbers)
    return written
