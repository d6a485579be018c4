"""Color spaces that image files declare (ICC, cICP, gAMA, cHRM), and conversion between them."""

import io
import struct
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Any

import numpy as np
from PIL import Image, ImageCms

from omni.io.images.levels import saturate_cast, white_level
from omni.io.images.primaries import build_xyz_matrix, get_chromaticities
from omni.io.images.transfer_functions import LINEAR_TRANSFER, to_linear

__all__ = ["SRGB", "Profile", "convert_cmyk", "parse_cicp", "parse_metadata"]

_ENCODED_VALUES = np.linspace(0, 1, 4096)
"""Values at which transfer functions are tabulated."""


@dataclass(frozen=True)
class Profile:
    """An RGB color space.

    Attributes:
        to_xyz: (3, 3) matrix from linear RGB to XYZ, adapted to D50 as in ICC profiles.
        curves: For each channel, the linear light of 4096 evenly spaced values; diffuse white is 1.
    """

    to_xyz: np.ndarray
    curves: Sequence[np.ndarray]

    def convert(self, image: np.ndarray, target: Profile) -> np.ndarray:
        """Convert an image (H, W, 3) to another space, keeping its type and clipping the gamut."""
        matrix = np.linalg.solve(target.to_xyz, self.to_xyz)
        same_curves = np.allclose(np.array(self.curves), np.array(target.curves), atol=1e-3)
        if same_curves and np.allclose(matrix, np.eye(3), atol=3e-3):
            return image
        white = white_level(image.dtype)
        light = image / white
        for c, curve in enumerate(self.curves):
            if not np.array_equal(curve, _ENCODED_VALUES):  # linear values may exceed 1
                light[..., c] = np.interp(light[..., c], _ENCODED_VALUES, curve)
        light = light @ matrix.T
        codes = np.dstack(
            [np.interp(light[..., c], target.curves[c], _ENCODED_VALUES) for c in range(3)]
        )
        return saturate_cast(codes * white, image.dtype)


def parse_cicp(primaries: int, transfer: int) -> Profile:
    """Build the profile for ITU-T H.273 codes, as in video streams and PNG's cICP chunk.

    The curves are those of `to_linear`.
    """
    gray = np.stack([_ENCODED_VALUES] * 3, -1)
    curve = to_linear(gray, transfer, primaries)[:, 0]
    curve = _ENCODED_VALUES if transfer == LINEAR_TRANSFER else curve
    return Profile(build_xyz_matrix(get_chromaticities(primaries)), [curve] * 3)


def parse_metadata(metadata: Mapping[str, Any]) -> Profile | None:
    """Build the profile that an image declares, in PNG's order of precedence; None if untagged.

    Args:
        metadata: Pillow's `Image.info`, with H.273 codes under `cicp` if there are any.

    Raises:
        ValueError: The metadata is damaged, or an ICC profile consists of lookup tables only.
    """
    if metadata.get("cicp"):
        return parse_cicp(*metadata["cicp"][:2])
    try:
        with np.errstate(all="raise", under="ignore"):
            if metadata.get("icc_profile"):
                return _parse_icc(metadata["icc_profile"])
            if "srgb" in metadata:
                return SRGB
            if "gamma" not in metadata and "chromaticity" not in metadata:
                return None
            exponent = 1 / metadata.get("gamma", 1 / 2.2)
            # Encoders write 2.2 for sRGB and 1.96 for BT.709.
            curve = SRGB.curves[0] if 1.9 < exponent < 2.3 else _ENCODED_VALUES**exponent
            matrix = build_xyz_matrix(metadata.get("chromaticity", get_chromaticities(1)))
            return Profile(matrix, [curve] * 3)
    except (ArithmeticError, LookupError, struct.error) as error:
        raise ValueError("unsupported color profile") from error


def convert_cmyk(image: Image.Image) -> Image.Image:
    """Convert a CMYK image to sRGB through its ICC profile; return other images unchanged."""
    if image.mode != "CMYK" or not image.info.get("icc_profile"):
        return image
    try:
        converted = ImageCms.profileToProfile(
            image,
            ImageCms.getOpenProfile(io.BytesIO(image.info["icc_profile"])),
            ImageCms.createProfile("sRGB"),
            ImageCms.Intent.RELATIVE_COLORIMETRIC,
            "RGB",
            flags=ImageCms.Flags.BLACKPOINTCOMPENSATION,
        )
    except ImageCms.PyCMSError:  # such as an RGB profile left over from a conversion
        return image
    return converted or image


def _parse_icc(data: bytes) -> Profile:
    """Parse a matrix/TRC profile (ICC.1:2022); Pillow's color management is limited to 8 bits."""
    if data[16:20] == b"CMYK":  # converted while decoding
        return SRGB
    table = data[132 : 132 + 12 * int.from_bytes(data[128:132])]
    entries = struct.iter_unpack(">4sII", table)
    view = memoryview(data)
    tags = {name: view[start : start + size] for name, start, size in entries}
    if b"cicp" in tags:
        return parse_cicp(*tags[b"cicp"][8:10])
    if b"kTRC" in tags:
        return Profile(SRGB.to_xyz, [_parse_curve(tags[b"kTRC"])] * 3)
    columns = [np.frombuffer(tags[name], ">i4", 3, 8) for name in (b"rXYZ", b"gXYZ", b"bXYZ")]
    matrix = np.stack(columns, 1) / 65536
    if np.linalg.matrix_rank(matrix) < 3:
        raise ValueError("degenerate primaries")
    return Profile(matrix, [_parse_curve(tags[name]) for name in (b"rTRC", b"gTRC", b"bTRC")])


def _parse_curve(tag: memoryview) -> np.ndarray:
    """Sample an ICC `curv` or `para` tag at `_ENCODED_VALUES`."""
    if bytes(tag[:4]) == b"curv":
        values = np.frombuffer(tag, ">u2", int.from_bytes(tag[8:12]), 12)
        if len(values) < 2:
            return _ENCODED_VALUES ** (values[0] / 256 if len(values) else 1)
        return np.interp(_ENCODED_VALUES, np.linspace(0, 1, len(values)), values / 65535)
    kind = int.from_bytes(tag[8:10])
    parameters = np.frombuffer(tag, ">i4", (1, 3, 4, 5, 7)[kind], 12) / 65536
    g, a, b, c, d, e, f = np.concatenate([parameters, [1, 1, 0, 0, 0, 0, 0][len(parameters) :]])
    power = np.maximum(a * _ENCODED_VALUES + b, 0) ** g
    return (
        power + c
        if kind < 3
        else np.where(d <= _ENCODED_VALUES, power + e, c * _ENCODED_VALUES + f)
    )


SRGB = parse_cicp(1, 13)
"""Profile of the sRGB color space."""
