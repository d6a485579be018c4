"""Color spaces that image files declare (ICC, cICP, gAMA, cHRM), and conversion between them."""

import io
import struct
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Any

import numpy as np
from PIL import Image, ImageCms

from omni.io.images.levels import saturate_cast, white_level
from omni.io.images.transfer_functions import to_linear

__all__ = ["SRGB", "Profile", "convert_cmyk", "parse_cicp", "parse_metadata"]

_ENCODED_VALUES = np.linspace(0, 1, 4096)
"""Values at which transfer functions are tabulated."""
_D50_XYZ = np.array([0.9642, 1.0, 0.8249])
"""White point of the ICC profile connection space."""
_BRADFORD = np.array(
    [[0.8951, 0.2664, -0.1614], [-0.7502, 1.7135, 0.0367], [0.0389, -0.0685, 1.0296]]
)
"""Matrix from XYZ to the cone responses of Bradford chromatic adaptation."""
_CHROMATICITIES = {
    1: (0.3127, 0.329, 0.64, 0.33, 0.3, 0.6, 0.15, 0.06),
    9: (0.3127, 0.329, 0.708, 0.292, 0.17, 0.797, 0.131, 0.046),
    11: (0.314, 0.351, 0.68, 0.32, 0.265, 0.69, 0.15, 0.06),
    12: (0.3127, 0.329, 0.68, 0.32, 0.265, 0.69, 0.15, 0.06),
}
"""(x, y) of white, red, green and blue by H.273 code: BT.709, BT.2020, DCI-P3, Display P3."""
_LINEAR_TRANSFER = 8
"""H.273 transfer characteristic."""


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

    SDR video curves count as sRGB, since frame grabbers and browsers pass such values unchanged.
    HDR curves (BT.2100) have their diffuse white where BT.2408 puts it.
    """
    gray = np.stack([_ENCODED_VALUES] * 3, -1)
    curve = _ENCODED_VALUES if transfer == _LINEAR_TRANSFER else to_linear(gray, transfer)[:, 0]
    return Profile(_build_matrix(_CHROMATICITIES.get(primaries, _CHROMATICITIES[1])), [curve] * 3)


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
            matrix = _build_matrix(metadata.get("chromaticity", _CHROMATICITIES[1]))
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


def _build_matrix(chromaticities: Sequence[float]) -> np.ndarray:
    """Build `Profile.to_xyz` from (x, y) of white, red, green and blue."""
    x, y = np.reshape(chromaticities, (4, 2)).T
    xyz = np.stack([x, y, 1 - x - y])
    white = xyz[:, 0] / y[0]
    primaries = xyz[:, 1:]
    gain = (_BRADFORD @ _D50_XYZ) / (_BRADFORD @ white)
    adaptation = np.linalg.solve(_BRADFORD, gain[:, None] * _BRADFORD)
    return adaptation @ (primaries * np.linalg.solve(primaries, white))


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
