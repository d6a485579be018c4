"""Color primaries by their ITU-T H.273 code, and conversion between them."""

from collections.abc import Sequence
from functools import cache

import numpy as np

__all__ = [
    "BT2020",
    "WIDE_GAMUTS",
    "build_xyz_matrix",
    "get_chromaticities",
    "luminance_weights",
    "to_bt709",
]

BT2020 = 9
"""Code of the primaries of ultra-high-definition video."""

_D65 = 0.3127, 0.329
_ILLUMINANT_C = 0.310, 0.316
_CHROMATICITIES = {
    1: (*_D65, 0.64, 0.33, 0.3, 0.6, 0.15, 0.06),  # BT.709
    4: (*_ILLUMINANT_C, 0.67, 0.33, 0.21, 0.71, 0.14, 0.08),  # NTSC of 1953
    8: (*_ILLUMINANT_C, 0.681, 0.319, 0.243, 0.692, 0.145, 0.049),  # film
    BT2020: (*_D65, 0.708, 0.292, 0.17, 0.797, 0.131, 0.046),
    10: (1 / 3, 1 / 3, 1, 0, 0, 1, 0, 0),  # XYZ
    11: (0.314, 0.351, 0.68, 0.32, 0.265, 0.69, 0.15, 0.06),  # DCI-P3
    12: (*_D65, 0.68, 0.32, 0.265, 0.69, 0.15, 0.06),  # Display P3
}
"""(x, y) of white, red, green and blue."""
_NEAR_BT709 = {
    5: (*_D65, 0.64, 0.33, 0.29, 0.6, 0.15, 0.06),  # BT.601, 625 lines
    6: (*_D65, 0.63, 0.34, 0.31, 0.595, 0.155, 0.07),  # BT.601, 525 lines
    7: (*_D65, 0.63, 0.34, 0.31, 0.595, 0.155, 0.07),  # SMPTE 240M
    22: (*_D65, 0.63, 0.34, 0.295, 0.605, 0.155, 0.077),  # EBU 3213
}
"""The primaries of standard definition, which players show without conversion."""
WIDE_GAMUTS = frozenset(_CHROMATICITIES) - {1}
"""Codes of the primaries whose colors are wrong on an sRGB screen without conversion."""

_D50_XYZ = np.array([0.9642, 1.0, 0.8249])
"""White point of the ICC profile connection space."""
_BRADFORD = np.array(
    [[0.8951, 0.2664, -0.1614], [-0.7502, 1.7135, 0.0367], [0.0389, -0.0685, 1.0296]]
)
"""Matrix from XYZ to the cone responses of Bradford chromatic adaptation."""
_BT2020_TO_BT709 = np.array(
    [[1.6605, -0.5876, -0.0728], [-0.1246, 1.1329, -0.0083], [-0.0182, -0.1006, 1.1187]]
)
"""The conversion as ITU-R BT.2087 rounds it. The stored frames of HDR runs depend on it."""
_BT2020_LUMINANCE = np.array([0.2627, 0.6780, 0.0593])
"""Weights of linear red, green and blue in the luminance, as ITU-R BT.2020 rounds them."""


def get_chromaticities(primaries: int) -> tuple[float, ...]:
    """Return (x, y) of white, red, green and blue: those of BT.709 unless the gamut is wide."""
    return _CHROMATICITIES.get(primaries, _CHROMATICITIES[1])


def build_xyz_matrix(chromaticities: Sequence[float]) -> np.ndarray:
    """Build the (3, 3) matrix from linear RGB to XYZ, adapted to D50 as in ICC profiles."""
    matrix = _scale_primaries(chromaticities)
    gain = (_BRADFORD @ _D50_XYZ) / (_BRADFORD @ matrix.sum(1))
    return np.linalg.solve(_BRADFORD, gain[:, None] * _BRADFORD) @ matrix


@cache
def to_bt709(primaries: int) -> np.ndarray:
    """Return the (3, 3) matrix that converts linear RGB to the primaries of BT.709 and sRGB."""
    if primaries == BT2020:
        return _BT2020_TO_BT709
    target, source = (build_xyz_matrix(get_chromaticities(code)) for code in (1, primaries))
    return np.linalg.solve(target, source)


@cache
def luminance_weights(primaries: int) -> np.ndarray:
    """Return the weights (3,) of linear red, green and blue in the luminance."""
    if primaries == BT2020:
        return _BT2020_LUMINANCE
    return _scale_primaries(_NEAR_BT709.get(primaries) or get_chromaticities(primaries))[1]


def _scale_primaries(chromaticities: Sequence[float]) -> np.ndarray:
    """Return the (3, 3) matrix from linear RGB to XYZ, in which white has a luminance of 1."""
    x, y = np.reshape(chromaticities, (4, 2)).T
    xyz = np.stack([x, y, 1 - x - y])
    return xyz[:, 1:] * np.linalg.solve(xyz[:, 1:], xyz[:, 0] / y[0])
