"""Open an image with the library that its content calls for, whatever its name.

tifffile reads all TIFF files, Pillow the common 8-bit formats, and OpenImageIO the others (EXR,
DPX, 16-bit PNG). They are used directly for their access to color metadata and palettes.
"""

from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import TYPE_CHECKING

from PIL import Image, UnidentifiedImageError
from tifffile import TiffPage

from omni.errors import wrap_errors
from omni.io.images.tiff_pages import is_tiff, open_tiff
from omni.io.images.tiff_stacks import find_still
from omni.runtime.memory import require_memory

if TYPE_CHECKING:
    # Imported lazily, because most commands do not need it.
    import OpenImageIO as oiio

__all__ = ["OpenImage", "is_lossy", "open_image"]

type OpenImage = Image.Image | TiffPage | oiio.ImageInput

_ALLOWED_PILLOW_FORMATS = ("JPEG", "PNG", "WEBP", "BMP", "AVIF", "GIF", "PCX", "QOI", "SUN")
"""Pillow detects formats by content and runs external programs for some, so it is restricted."""
_LOSSY_FORMATS = "JPEG", "MPO", "WEBP", "AVIF"
"""Pillow's formats that may have compression artifacts."""
_LOSSY_COMPRESSIONS = "JPEG", "WEBP"
"""Parts of the names of such TIFF compressions."""
_PNG_BIT_DEPTH_OFFSET_BYTES = 24
"""Position of the bit depth in a PNG file."""


def _is_16bit_png(path: Path) -> bool:
    with open(path, "rb") as file:
        header = file.read(_PNG_BIT_DEPTH_OFFSET_BYTES + 1)
    return header.startswith(b"\x89PNG") and header[_PNG_BIT_DEPTH_OFFSET_BYTES:] == bytes([16])


def _open_with_pillow(path: Path) -> Image.Image | None:
    with suppress(UnidentifiedImageError):
        return None if _is_16bit_png(path) else Image.open(path, formats=_ALLOWED_PILLOW_FORMATS)
    return None


@contextmanager
def open_image(path: Path) -> Iterator[OpenImage]:
    """Open an untrusted image with the library that reads it.

    Raises:
        OmniError: The image cannot be decoded or does not fit in memory.
    """
    remedy = "use a smaller image"
    with wrap_errors(f"image {path} cannot be read", "replace or remove it"):
        if is_tiff(path):
            with open_tiff(path, _multifile=False) as file:
                yield find_still(file)
            return
        if image := _open_with_pillow(path):
            with image:
                require_memory(12 * image.width * image.height, f"image {path}", remedy)
                yield image
            return
        import OpenImageIO as oiio

        settings = oiio.ImageSpec()
        settings["oiio:UnassociatedAlpha"] = 1  # do not premultiply the colors
        source = oiio.ImageInput.open(str(path), settings)
        if source is None:
            raise ValueError(oiio.geterror())
        spec = source.spec()
        pixels = max(spec.width * spec.height, spec.full_width * spec.full_height)
        require_memory(8 * (spec.nchannels + 3) * pixels, f"image {path}", remedy)
        try:
            yield source
        finally:
            source.close()


def is_lossy(path: Path) -> bool:
    """Return whether an image may have compression artifacts.

    Raises:
        OmniError: The file is not an image.
    """
    with open_image(path) as image:
        if isinstance(image, TiffPage):
            compression = getattr(image.compression, "name", "")
            return any(name in compression for name in _LOSSY_COMPRESSIONS)
        return isinstance(image, Image.Image) and image.format in _LOSSY_FORMATS
