"""Transfer functions between encoded values and linear light, in which diffuse white is 1."""

from dataclasses import dataclass
from functools import cache

import cv2
import numpy as np

from omni.io.images.levels import saturate_cast, white_level

__all__ = ["HDR_TRANSFERS", "ToneMap", "compress_highlights", "from_linear", "to_linear"]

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
_BT2020_LUMINANCE = np.array([[0.2627, 0.6780, 0.0593]])
"""Weights of linear red, green and blue in the luminance."""
_PIXELS_PER_BLOCK = 1 << 15
"""Number of pixels that are tone-mapped at once, so that they stay in the processor's cache."""


@dataclass(frozen=True)
class ToneMap:
    """The conversion of HDR video to sRGB, as a player shows it on an ordinary screen.

    Attributes:
        transfer: H.273 transfer characteristic, one of `HDR_TRANSFERS`.
        primaries: H.273 color primaries.
    """

    transfer: int
    primaries: int

    def __call__(self, image: np.ndarray) -> np.ndarray:
        """Convert a uint8 or uint16 image (h, w, 3) to uint16 sRGB."""
        decoding = _tabulate_decoding(self.transfer, white_level(image.dtype))
        encoding = _tabulate_encoding()
        shown = np.empty(image.shape, np.uint16)
        step = max(1, _PIXELS_PER_BLOCK // image.shape[1])
        for start in range(0, len(image), step):
            rows = slice(start, start + step)
            light = _mix_channels(decoding.take(image[rows]), self.transfer, self.primaries)
            index = compress_highlights(light).clip(0, 1) * (len(encoding) - 1) + 0.5
            shown[rows] = encoding.take(index.astype(np.int32))
        return shown


def to_linear(values: np.ndarray, transfer: int = 1, primaries: int = 1) -> np.ndarray:
    """Decode RGB (..., 3) in [0, 1] to linear BT.709: PQ and HLG by BT.2100, all else as sRGB."""
    return _mix_channels(_decode_channels(values, transfer), transfer, primaries).astype(np.float32)


def from_linear(light: np.ndarray) -> np.ndarray:
    """Encode linear light as sRGB, clipped to [0, 1]."""
    light = light.clip(0, 1)
    return np.where(light <= 0.0031308, 12.92 * light, 1.055 * light ** (1 / 2.4) - 0.055)


def compress_highlights(light: np.ndarray) -> np.ndarray:
    """Tone-map linear RGB (..., 3) to below 1, preserving hue and midtones."""
    brightest = np.maximum(np.maximum(light[..., 0], light[..., 1]), light[..., 2])
    excess = np.maximum(brightest - _KNEE_LEVEL, 0)
    gain = (_KNEE_LEVEL + excess / (1 + excess / (1 - _KNEE_LEVEL))) / (_KNEE_LEVEL + excess)
    return _scale_pixels(light, gain)


def _decode_channels(values: np.ndarray, transfer: int) -> np.ndarray:
    """Do the part of `to_linear` that treats each value on its own. HLG gives scene light."""
    if transfer == _PQ:
        root = values ** (1 / 78.84375)
        ratio = np.maximum(root - 0.8359375, 0) / (18.8515625 - 18.6875 * root)
        return ratio ** (16384 / 2610) * (10_000 / _WHITE_NITS)
    if transfer == _HLG:
        high = (np.exp((values - 0.55991073) / 0.17883277) + 0.28466892) / 12
        return np.where(values <= 0.5, values**2 / 3, high)
    return np.where(values <= 0.04045, values / 12.92, ((values + 0.055) / 1.055) ** 2.4)


def _mix_channels(light: np.ndarray, transfer: int, primaries: int) -> np.ndarray:
    """Do the rest of `to_linear`: HLG's system gamma, and the change of primaries."""
    pixels = light.reshape(1, -1, 3)
    if transfer == _HLG:
        luminance = cv2.transform(pixels, _BT2020_LUMINANCE)
        pixels = _scale_pixels(pixels, luminance**0.2 * (1000 / _WHITE_NITS))
    if primaries == _BT2020:
        pixels = cv2.transform(pixels, _BT2020_TO_BT709)
    return pixels.reshape(light.shape)


def _scale_pixels(light: np.ndarray, gain: np.ndarray) -> np.ndarray:
    """Multiply RGB (..., 3) by a gain (...). Broadcasting over so short an axis would be slower."""
    return light * cv2.merge([gain.reshape(1, -1)] * 3).reshape(light.shape)


@cache
def _tabulate_decoding(transfer: int, white: int) -> np.ndarray:
    """Return `_decode_channels` as float32 for each code from 0 to `white`."""
    return _decode_channels(np.linspace(0, 1, white + 1), transfer).astype(np.float32)


@cache
def _tabulate_encoding() -> np.ndarray:
    """Return `from_linear` as uint16 for evenly spaced light from 0 to 1."""
    return saturate_cast(65535 * from_linear(np.linspace(0, 1, 1 << 18)), np.dtype(np.uint16))
