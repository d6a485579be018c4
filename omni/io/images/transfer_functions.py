"""Transfer functions between encoded values and linear light, in which diffuse white is 1."""

import numpy as np

__all__ = ["HDR_TRANSFERS", "compress_highlights", "from_linear", "to_linear"]

_PQ = 16
"""ITU-T H.273 code of the perceptual quantizer."""
_HLG = 18
"""ITU-T H.273 code of hybrid log-gamma."""
_BT2020 = 9
"""ITU-T H.273 code of the BT.2020 primaries."""
HDR_TRANSFERS = (_PQ, _HLG)
"""Codes of the transfer functions with a high dynamic range."""

_WHITE_NITS = 203
"""Diffuse white of HDR video (ITU-R BT.2408)."""
_KNEE_LEVEL = 0.6
"""Linear light, relative to diffuse white, above which highlights are compressed."""
_BT2020_TO_BT709 = np.array(
    [[1.6605, -0.5876, -0.0728], [-0.1246, 1.1329, -0.0083], [-0.0182, -0.1006, 1.1187]]
)
"""Matrix that converts linear RGB from BT.2020 to BT.709 primaries."""


def to_linear(values: np.ndarray, transfer: int = 1, primaries: int = 1) -> np.ndarray:
    """Decode RGB (..., 3) in [0, 1] to linear BT.709: PQ and HLG by BT.2100, all else as sRGB."""
    if transfer == _PQ:
        root = values ** (1 / 78.84375)
        ratio = np.maximum(root - 0.8359375, 0) / (18.8515625 - 18.6875 * root)
        light = ratio ** (16384 / 2610) * (10_000 / _WHITE_NITS)
    elif transfer == _HLG:
        high = (np.exp((values - 0.55991073) / 0.17883277) + 0.28466892) / 12
        scene = np.where(values <= 0.5, values**2 / 3, high)
        luminance = scene @ np.array([[0.2627], [0.6780], [0.0593]])
        light = scene * luminance**0.2 * (1000 / _WHITE_NITS)
    else:
        light = np.where(values <= 0.04045, values / 12.92, ((values + 0.055) / 1.055) ** 2.4)
    return (light @ _BT2020_TO_BT709.T if primaries == _BT2020 else light).astype(np.float32)


def from_linear(light: np.ndarray) -> np.ndarray:
    """Encode linear light as sRGB, clipped to [0, 1]."""
    light = light.clip(0, 1)
    return np.where(light <= 0.0031308, 12.92 * light, 1.055 * light ** (1 / 2.4) - 0.055)


def compress_highlights(light: np.ndarray) -> np.ndarray:
    """Tone-map linear RGB (..., 3) to below 1, preserving hue and midtones."""
    excess = np.maximum(light.max(-1, keepdims=True) - _KNEE_LEVEL, 0)
    return (
        light * (_KNEE_LEVEL + excess / (1 + excess / (1 - _KNEE_LEVEL))) / (_KNEE_LEVEL + excess)
    )
