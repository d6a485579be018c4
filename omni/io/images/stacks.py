"""Many frames in one file that is no video: TIFF stacks, numpy arrays, animated pictures."""

import math
import re
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path

import numpy as np
import tifffile
from PIL import Image, ImageSequence

from omni.errors import OmniError
from omni.io.images.display import opaque
from omni.runtime.files import read_arrays
from omni.runtime.memory import require_memory

__all__ = [
    "animation_seconds",
    "array_shape",
    "read_animation",
    "read_array",
    "read_tiff",
    "tiff_rate",
    "tiff_shape",
]

_SECONDS = {"ms": 1e-3, "msec": 1e-3, "min": 60, "h": 3600, "hour": 3600}
"""Of the units of time in which microscopes tell the interval between frames; others are one."""
_NAMES = {"C": "channels", "Z": "depths", "T": "times", "S": "samples"}


def tiff_shape(path: Path) -> tuple[int, tuple[int, int]]:
    """Number of frames and size (H, W) of a TIFF file.

    Raises:
        OmniError: unreadable, or it has several channels, depths or positions beside the times.
    """
    with _series(path) as series:
        count = _times(path, series)
        return count, _size(series)


def tiff_rate(path: Path) -> float:
    """Frames per second that ImageJ or OME have noted in a TIFF file; NaN without.

    Raises:
        OmniError: as `tiff_shape`.
    """
    with _opened(path) as file:
        facts = dict(file.imagej_metadata or {})
        for name, value in re.findall(
            r'(TimeIncrement|TimeIncrementUnit)="([^"]*)"', file.ome_metadata or ""
        ):
            facts[{"TimeIncrement": "finterval"}.get(name, "tunit")] = value
        interval = float(facts.get("finterval", 0)) * _SECONDS.get(str(facts.get("tunit")), 1)
        # ImageJ's `fps` is how fast it plays; people without an interval mean the same by it.
        rate = 1 / interval if interval else float(facts.get("fps", 0))
        return rate if 0 < rate < math.inf else math.nan


def read_tiff(path: Path, positions: Sequence[int]) -> Iterator[np.ndarray]:
    """Frames `(H, W, 3)` of a TIFF stack, as stored.

    Raises:
        OmniError: as `tiff_shape`.
    """
    with _series(path) as series:
        count, size = _times(path, series), _size(series)
        whole: np.ndarray | None = None
        if len(series.pages) != count:
            # ImageJ writes stacks beyond 4 GB as one page, never compressed.
            whole = tifffile.memmap(path, series=0, mode="r").reshape(count, *size, -1)
        for position in positions:
            frame = _page(series, position) if whole is None else whole[position]
            planar = frame.ndim == 3 and frame.shape[:2] != size
            yield _as_rgb(np.moveaxis(frame, 0, -1) if planar else frame)


def _page(series: tifffile.TiffPageSeries, position: int) -> np.ndarray:
    page = series.pages[position]
    if page is None:
        raise ValueError(f"page {position} is missing")
    return page.asarray()


@contextmanager
def _series(path: Path) -> Iterator[tifffile.TiffPageSeries]:
    with _opened(path) as file:
        series = file.series[0]
        height, width = _size(series)
        require_memory(12 * height * width, f"a frame of {path}", "use a smaller one")
        yield series


@contextmanager
def _opened(path: Path) -> Iterator[tifffile.TiffFile]:
    try:
        with tifffile.TiffFile(path) as file:
            yield file
    except OmniError:
        raise
    except Exception as error:  # a damaged or hostile file can fail anywhere in its decoder
        reason = " ".join(str(error).split())[:200]
        remedy = "pip install imagecodecs" if "imagecodecs" in reason else "save it again"
        raise OmniError(f"{path} cannot be read ({reason}): {remedy}") from None


def _size(series: tifffile.TiffPageSeries) -> tuple[int, int]:
    return series.shape[series.axes.index("Y")], series.shape[series.axes.index("X")]


def _times(path: Path, series: tifffile.TiffPageSeries) -> int:
    """Number of frames along the one axis that is neither Y, X nor the samples of a pixel."""
    sizes = zip(series.axes, series.shape, strict=True)
    others = {axis: size for axis, size in sizes if axis not in "YXS" and size > 1}
    if len(others) > 1 or "C" in others:
        found = " and ".join(f"{size} {_NAMES.get(axis, axis)}" for axis, size in others.items())
        raise OmniError(f"{path} holds {found}: save one channel and one depth as a stack of times")
    return max(others.values(), default=1)


def array_shape(path: Path) -> tuple[int, tuple[int, int]]:
    """Number of frames and size (H, W) of a `.npy` or `.npz` file.

    Raises:
        OmniError: unreadable, or it holds no frames `(T, H, W)` or `(T, H, W, 3)`.
    """
    shape = _array(path).shape
    return shape[0], (shape[1], shape[2])


def read_array(path: Path, positions: Sequence[int]) -> Iterator[np.ndarray]:
    """Frames `(H, W, 3)` of an array in a file, as stored.

    Raises:
        OmniError: as `array_shape`.
    """
    frames = _array(path)
    for position in positions:
        yield _as_rgb(frames[position])


def _array(path: Path) -> np.ndarray:
    """The frames of a file: of `.npz` the array `video` or `frames`, else the only fitting one."""
    if path.suffix.lower() == ".npz":
        arrays = read_arrays(path, ())
        named = [arrays[name] for name in ("video", "frames") if name in arrays]
        found = named[:1] or list(arrays.values())
    else:
        try:
            found = [np.load(path, mmap_mode="r", allow_pickle=False)]
        except Exception as error:  # a hostile header can fail anywhere in numpy's parser
            reason = " ".join(str(error).split())[:200]
            raise OmniError(f"{path} cannot be read ({reason}): save it with numpy again") from None
    fitting = [array for array in found if _holds_frames(array)]
    if len(fitting) != 1:
        raise OmniError(
            f"{path} holds {len(fitting)} arrays of frames: save one of shape (T, H, W) or "
            "(T, H, W, 3), in an .npz under the name video"
        )
    return fitting[0]


def _holds_frames(array: np.ndarray) -> bool:
    colored = array.ndim == 4 and array.shape[3] in (1, 3, 4)
    return array.dtype.kind in "buif" and (array.ndim == 3 or colored) and 0 not in array.shape


def _as_rgb(frame: np.ndarray) -> np.ndarray:
    """`(H, W, 3)` of uint8, uint16 or float32."""
    frame = frame[..., None] if frame.ndim == 2 else frame
    frame = frame[..., :3] if frame.shape[2] >= 3 else np.repeat(frame[..., :1], 3, axis=2)
    exact = frame.dtype in (np.uint8, np.uint16)
    return np.ascontiguousarray(frame if exact else frame.astype(np.float32))


def animation_seconds(path: Path) -> np.ndarray:
    """When each frame of an animated WebP, PNG or AVIF appears, in seconds; one for a still.

    Raises:
        OmniError: unreadable.
    """
    with _animation(path) as image:
        if getattr(image, "n_frames", 1) < 2:
            return np.zeros(1)
        pauses = [
            frame.convert("RGB").info.get("duration", 0) for frame in ImageSequence.Iterator(image)
        ]
        return np.concatenate([[0.0], np.cumsum(pauses[:-1]) / 1000])


def read_animation(
    path: Path, positions: Sequence[int], alpha: bool = False
) -> Iterator[np.ndarray]:
    """Yield uint8 frames of an animated image: `(H, W, 3)`, or `(H, W, 4)` with `alpha`.

    Raises:
        OmniError: unreadable.
    """
    with _animation(path) as image:
        for position in positions:
            image.seek(position)
            rgba = np.array(image.convert("RGBA"))
            yield rgba if alpha else opaque(rgba)


@contextmanager
def _animation(path: Path) -> Iterator[Image.Image]:
    try:
        with Image.open(path, formats=("WEBP", "PNG", "AVIF")) as image:
            require_memory(
                12 * image.width * image.height, f"a frame of {path}", "use a smaller one"
            )
            yield image
    except OmniError:
        raise
    except Exception as error:  # a damaged or hostile file can fail anywhere in its decoder
        reason = " ".join(str(error).split())[:200]
        raise OmniError(f"{path} cannot be read ({reason}): save it again") from None
