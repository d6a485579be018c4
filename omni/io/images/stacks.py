"""Read the frames of NumPy arrays and animated images."""

from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path

import numpy as np
from PIL import Image

from omni.errors import OmniError, wrap_errors
from omni.io.images.display import drop_alpha
from omni.io.images.durations import read_durations_ms
from omni.runtime.archives import read_arrays
from omni.runtime.memory import require_memory
from omni.runtime.progress import report_slow_decoding

__all__ = [
    "ANIMATED_SUFFIXES",
    "convert_to_rgb",
    "read_animation",
    "read_animation_times",
    "read_array",
    "read_array_shape",
]

ANIMATED_SUFFIXES = (".avif", ".png", ".webp")
"""Extensions of the image formats that may hold an animation. FFmpeg reads animated GIFs."""


def read_array_shape(path: Path) -> tuple[int, tuple[int, int]]:
    """Read the frame count and frame size (H, W) of an `.npy` or `.npz` file.

    Raises:
        OmniError: The file is unreadable or has no array of shape (T, H, W) or (T, H, W, 3).
    """
    shape = _load_frame_array(path).shape
    return shape[0], (shape[1], shape[2])


def read_array(path: Path, positions: Sequence[int]) -> Iterator[np.ndarray]:
    """Yield the (H, W, 3) frames at the given positions of an `.npy` or `.npz` file.

    Raises:
        OmniError: The file is unreadable or has no array of frames.
    """
    frames = _load_frame_array(path)
    for position in positions:
        yield convert_to_rgb(frames[position])


def _load_frame_array(path: Path) -> np.ndarray:
    """Load the array named `video` or `frames`, or else the only one shaped like a video."""
    if path.suffix.lower() == ".npz":
        arrays = read_arrays(path, ())
        named = [arrays[name] for name in ("video", "frames") if name in arrays]
        candidates = named[:1] or list(arrays.values())
    else:
        with wrap_errors(
            f"{path} cannot be read", "write the frames as one numeric array with numpy.save"
        ):
            candidates = [np.load(path, mmap_mode="r", allow_pickle=False)]
    frame_arrays = [array for array in candidates if _holds_frames(array)]
    if len(frame_arrays) != 1:
        raise OmniError(
            f"{path} holds {len(frame_arrays)} arrays of frames: save one of shape (T, H, W) or "
            "(T, H, W, 3), in an .npz under the name video"
        )
    return frame_arrays[0]


def _holds_frames(array: np.ndarray) -> bool:
    has_channels = array.ndim == 4 and array.shape[3] in (1, 3, 4)
    return array.dtype.kind in "buif" and (array.ndim == 3 or has_channels) and 0 not in array.shape


def convert_to_rgb(frame: np.ndarray) -> np.ndarray:
    """Convert a gray or color frame to (H, W, 3) uint8, uint16 or float32."""
    frame = frame[..., None] if frame.ndim == 2 else frame
    frame = frame[..., :3] if frame.shape[2] >= 3 else np.repeat(frame[..., :1], 3, axis=2)
    keep_dtype = frame.dtype in (np.uint8, np.uint16)
    return np.ascontiguousarray(frame if keep_dtype else frame.astype(np.float32))


def read_animation_times(path: Path) -> np.ndarray:
    """Read the (T,) frame start times of a WebP, PNG or AVIF file in seconds; [0] for a still.

    Raises:
        OmniError: The file cannot be read.
    """
    with _open_animation(path) as image:
        count = getattr(image, "n_frames", 1)
        if count < 2:
            return np.zeros(1)
        durations_ms = read_durations_ms(path, str(image.format))
        if image.info.get("default_image"):  # Pillow counts a PNG's fallback image as a frame
            durations_ms.insert(0, 0)
        return np.concatenate([[0.0], np.cumsum(durations_ms[: count - 1]) / 1000])


def read_animation(
    path: Path, positions: Sequence[int], alpha: bool = False
) -> Iterator[np.ndarray]:
    """Yield uint8 frames of an animated image: `(H, W, 3)`, or `(H, W, 4)` with `alpha`.

    Raises:
        OmniError: The file cannot be read.
    """
    with _open_animation(path) as image:
        skipped = range(min(positions, default=0))
        for position in report_slow_decoding(skipped, len(skipped)):
            image.seek(position)
            image.load()  # each frame builds on the previous one
        for position in positions:
            image.seek(position)
            rgba = np.array(image.convert("RGBA"))
            yield rgba if alpha else drop_alpha(rgba)


@contextmanager
def _open_animation(path: Path) -> Iterator[Image.Image]:
    remedy = "copy it again from its source, or export its frames to a folder of PNG images"
    with (
        wrap_errors(f"{path} cannot be read", f"the file may be damaged; {remedy}"),
        Image.open(path, formats=("WEBP", "PNG", "AVIF")) as image,
    ):
        require_memory(
            12 * image.width * image.height, f"a frame of {path}", "use a lower resolution"
        )
        yield image
