"""Write images with OpenImageIO, preserving the bit depth and metadata of a source frame."""

from pathlib import Path
from typing import Any

import numpy as np

from omni.errors import OmniError
from omni.runtime.files import atomic_path

__all__ = ["write_image"]

_PRESERVED_ATTRIBUTES = (
    "compression",
    "chromaticities",
    "oiio:ColorSpace",
    "oiio:BitsPerSample",
    "dpx:Transfer",
    "dpx:Colorimetric",
    "dpx:FrameRate",
    "dpx:TemporalFrameRate",
    "FramesPerSecond",
    "smpte:TimeCode",
)
"""Header attributes for color, compression and timing that are copied from the source frame."""


def write_image(
    path: Path,
    image: np.ndarray,
    like: Path | None = None,
    names: tuple[str, ...] = (),
    half: bool = False,
    premultiplied: bool = False,
    attributes: dict[str, float] | None = None,
) -> None:
    """Write an image atomically, in the format given by its extension.

    Args:
        path: File to create or replace.
        image: (H, W) or (H, W, C) uint8, uint16 or float32 values.
        like: Image whose bit depth and color metadata are copied, if it has the same extension.
        names: Channel names. Defaults to gray, RGB or RGBA.
        half: Store 16-bit floats.
        premultiplied: Whether the colors are multiplied by alpha, as they must be for EXR.
        attributes: Further entries of the header.

    Raises:
        OmniError: The file cannot be written.
    """
    import OpenImageIO as oiio

    image = np.ascontiguousarray(image if image.ndim == 3 else image[..., None])
    height, width, channels = image.shape
    sample_type = "half" if half else str(image.dtype).replace("float32", "float")
    spec = oiio.ImageSpec(width, height, channels, sample_type)
    if names:
        spec.channelnames = names
    elif channels == 4:
        spec.alpha_channel = 3
        straight = not premultiplied and path.suffix.lower() != ".exr"
        spec.attribute("oiio:UnassociatedAlpha", int(straight))
    if like is not None and like.suffix.lower() == path.suffix.lower():
        _copy_header(spec, like)
    for name, value in (attributes or {}).items():
        spec.attribute(name, value)
    with atomic_path(path) as temporary:
        output = oiio.ImageOutput.create(str(temporary))
        if not (output and output.open(str(temporary), spec) and output.write_image(image)):
            raise _make_write_error(path, output or oiio)
        output.close()
        # On a full disk, closing loses the last bytes and reports success.
        written = oiio.ImageInput.open(str(temporary))
        if not written or written.read_image(sample_type) is None:
            raise _make_write_error(path, written or oiio)
        written.close()  # Windows cannot rename an open file


def _copy_header(spec: Any, like: Path) -> None:
    """Copy the sample type and the preserved attributes of the image `like` into `spec`."""
    import OpenImageIO as oiio

    reference = oiio.ImageInput.open(str(like))
    if reference is None:
        return
    header: Any = reference.spec()
    reference.close()
    if str(header.format) == "half":
        spec.set_format(header.format)
    model = b"GRAY" if spec.nchannels == 1 else b"RGB "
    for attribute in header.extra_attribs:
        # An ICC profile names its color model in bytes 16 to 19; it must match the new image.
        is_matching_profile = (
            attribute.name == "ICCProfile" and bytes(attribute.value[16:20]) == model
        )
        if is_matching_profile or attribute.name in _PRESERVED_ATTRIBUTES:
            spec.attribute(attribute.name, attribute.type, attribute.value)


def _make_write_error(path: Path, source: Any) -> OmniError:
    reason = " ".join(source.geterror().split())
    return OmniError(f"cannot write {path} ({reason}): check the free disk space and the extension")
