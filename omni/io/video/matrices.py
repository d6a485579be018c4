"""The color matrices of ITU-T H.273, which relate luma and chroma to RGB."""

import cv2
import numpy as np

from omni.io.images.primaries import BT2020, luminance_weights
from omni.io.images.transfer_functions import HDR_TRANSFERS, HLG, decode_channels, encode_hdr

__all__ = [
    "COMMON_MATRICES",
    "NONLINEAR_MATRICES",
    "SUPPORTED_MATRICES",
    "UNSUPPORTED_MATRICES",
    "build_matrix",
    "decode_nonlinear",
]

_RED_BLUE_WEIGHTS = {
    1: (0.2126, 0.0722),
    4: (0.30, 0.11),
    5: (0.299, 0.114),
    6: (0.299, 0.114),
    7: (0.212, 0.087),
    9: (0.2627, 0.0593),
}
"""Weights of red and blue in the luma, by the code of the color matrix."""
_FIXED_MATRICES = {
    8: np.array([[1, 2, 1], [-1, 2, -1], [2, 0, -2]]) / 4,  # YCgCo
    11: np.array([[0, 2, 0], [0, -1, 0.986566], [1, -0.991902, 0]]) / 2,  # SMPTE ST 2085
}
_FROM_PRIMARIES = 12
"""Code of the matrix whose weights follow from the primaries."""
_BT2020_CONSTANT_LUMINANCE = 10
_ICTCP = 14

COMMON_MATRICES = frozenset(_RED_BLUE_WEIGHTS)
"""Codes of the matrices that every player knows."""
NONLINEAR_MATRICES = frozenset({_BT2020_CONSTANT_LUMINANCE, 13, _ICTCP})
"""Codes that need `decode_nonlinear`. 13 is constant luminance with any primaries."""
SUPPORTED_MATRICES = COMMON_MATRICES | NONLINEAR_MATRICES | {*_FIXED_MATRICES, _FROM_PRIMARIES}
UNSUPPORTED_MATRICES = {15: "IPT-C2", 16: "YCgCo-Re", 17: "YCgCo-Ro"}
"""Names of the other matrices. All remaining codes state none."""

_RGB_TO_LMS = np.array([[1688, 2146, 262], [683, 2951, 462], [99, 309, 3688]]) / 4096
"""From linear BT.2020 to cone responses (ITU-R BT.2100)."""
_PQ_TO_ICTCP = np.array([[2048, 2048, 0], [6610, -13613, 7003], [17933, -17390, -543]]) / 4096
_HLG_TO_ICTCP = np.array([[2048, 2048, 0], [3625, -7465, 3840], [9500, -9212, -288]]) / 4096


def build_matrix(matrix: int, primaries: int) -> np.ndarray:
    """Return the linear map (3, 3) from RGB in [0, 1] to luma, and chroma in [-0.5, 0.5]."""
    if matrix in _FIXED_MATRICES:
        return _FIXED_MATRICES[matrix]
    red, blue = _RED_BLUE_WEIGHTS.get(matrix) or luminance_weights(primaries)[::2]
    luma = np.array([red, 1 - red - blue, blue])
    return np.vstack([luma, (np.eye(3)[[2, 0]] - luma) / [[2 - 2 * blue], [2 - 2 * red]]])


def decode_nonlinear(signal: np.ndarray, matrix: int, primaries: int, transfer: int) -> np.ndarray:
    """Convert float32 luma and chroma (H, W, 3) of one of `NONLINEAR_MATRICES` to encoded RGB."""
    if matrix == _ICTCP:
        transfer = HLG if transfer == HLG else HDR_TRANSFERS[0]  # no other curve is defined
        to_ictcp = _HLG_TO_ICTCP if transfer == HLG else _PQ_TO_ICTCP
        cones = _decode(cv2.transform(signal, np.linalg.inv(to_ictcp)), transfer)
        return encode_hdr(cv2.transform(cones, np.linalg.inv(_RGB_TO_LMS)), transfer)
    weights = luminance_weights(BT2020 if matrix == _BT2020_CONSTANT_LUMINANCE else primaries)
    luma = signal[..., 0]
    codes = np.linspace(0, 1, 4096)
    curve = _decode(codes, transfer)

    def restore(chroma: np.ndarray, weight: float) -> np.ndarray:
        below, above = np.interp([1 - weight, weight], curve / curve[-1], codes)
        return luma + 2 * chroma * np.where(chroma <= 0, below, 1 - above)

    red = restore(signal[..., 2], weights[0])
    blue = restore(signal[..., 1], weights[2])
    red, blue = _decode(red, transfer), _decode(blue, transfer)
    green = (_decode(luma, transfer) - weights[0] * red - weights[2] * blue) / weights[1]
    light = np.dstack([red, green, blue]).clip(0)
    # Like FFmpeg's zscale, take this for the light of the screen, whose curve is BT.1886.
    return encode_hdr(light, transfer) if transfer in HDR_TRANSFERS else light ** (1 / 2.4)


def _decode(signal: np.ndarray, transfer: int) -> np.ndarray:
    """Return the light of a signal: by PQ or HLG, or else by the camera curve of BT.2020."""
    signal = signal.clip(0, 1)
    if transfer in HDR_TRANSFERS:
        return decode_channels(signal, transfer, BT2020)
    return np.where(signal < 0.08124, signal / 4.5, ((signal + 0.0993) / 1.0993) ** (1 / 0.45))
