"""Write dense per-pixel maps as a sequence of multichannel EXR files."""

from collections.abc import Iterator
from pathlib import Path

import numpy as np

from omni.errors import OmniError
from omni.geometry.coords import pixel_centers
from omni.geometry.raster import Raster
from omni.io.images.numbering import format_frame_path, warn_about_leftovers
from omni.io.images.writing import write_image

__all__ = ["check_exr_pattern", "convert_to_stored", "write_maps"]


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
    pixel_aspect: float = 1.0,
) -> list[Path]:
    """Write one EXR file per frame, each atomically.

    Args:
        pattern: Output pattern, such as `st.%04d.exr` or `st.####.exr`.
        numbers: (T,) frame numbers for the file names.
        maps: For each frame, (H, W) arrays keyed by channel name.
        half: Store 16-bit floats. These are precise enough for motion vectors, but not for absolute
            positions in large frames.
        refined: `Tracks.refined` of maps that come from tracks, for the attribute `omni/refined`.
        pixel_aspect: Width of a pixel, divided by its height.

    Returns:
        The paths of the written files.

    Raises:
        OmniError: The pattern is invalid, or a file cannot be written.
    """
    check_exr_pattern(pattern)
    written = []
    attributes = {"PixelAspectRatio": float(pixel_aspect)}
    if refined is not None:
        attributes["omni/refined"] = int(refined)
    for number, channels in zip(np.rint(numbers).astype(int).tolist(), maps, strict=True):
        written.append(format_frame_path(pattern, number))
        pixels = np.stack(list(channels.values()), -1).astype(np.float32)
        write_image(written[-1], pixels, names=tuple(channels), half=half, attributes=attributes)
    warn_about_leftovers(pattern, numbers)
    return written


def convert_to_stored(
    channels: dict[str, np.ndarray], kind: str, raster: Raster
) -> dict[str, np.ndarray]:
    """Convert the (H, W) channels of a map from displayed to stored pixels, with 0 in the border.

    Args:
        channels: One frame of a map of `omni.tracking.motion_maps`.
        kind: Its `MapKind`.
        raster: The stored pixels.
    """
    if kind in ("stmap", "stmap_back"):
        return _convert_stmap(channels, raster)
    scale = raster.scale_vectors(np.ones(2))
    stored = {}
    for name, values in channels.items():
        gain = 1.0
        if kind == "sigma":
            gain = float(np.sqrt(np.mean(scale**2)))
        elif kind != "visibility":  # the components of vectors end in u and v
            gain = float(scale["uv".index(name[-1])])
        stored[name] = raster.resample(gain * values)
    return stored


def _convert_stmap(channels: dict[str, np.ndarray], raster: Raster) -> dict[str, np.ndarray]:
    """Interpolate displacements, and only among the pixels that have one."""
    alpha = channels["A"]
    xy = np.dstack([channels["R"], 1 - channels["G"]]) * alpha.shape[::-1]
    motion = (xy - pixel_centers(alpha.shape)) * alpha[..., None]
    weight = raster.resample(alpha)
    motion = raster.resample(motion) / weight[..., None].clip(1e-6)
    xy = pixel_centers(raster.stored_size) + raster.scale_vectors(motion)
    x, y = np.moveaxis(xy / raster.stored_size[::-1], -1, 0)
    alpha = (weight >= 0.5).astype(np.float32)
    return {"R": alpha * x, "G": alpha * (1 - y), "B": np.zeros_like(alpha), "A": alpha}
