"""Transfer functions between encoded values and linear light, in which diffuse white is 1."""

from dataclasses import dataclass
from functools import cache

import cv2
import numpy as np

from omni.io.images.levels import saturate_cast, white_level
from omni.io.images.primaries import BT2020, WIDE_GAMUTS, luminance_weights, to_bt709

__all__ = [
    "HDR_TRANSFERS",
    "HLG",
    "LINEAR_TRANSFER",
    "ToneMap",
    "compress_highlights",
    "decode_channels",
    "encode_hdr",
    "from_linear",
    "needs_conversion",
    "to_linear",
]

LINEAR_TRANSFER = 8
"""ITU-T H.273 code of linear light."""
_PQ = 16
"""ITU-T H.273 code of the perceptual quantizer."""
HLG = 18
"""ITU-T H.273 code of hybrid log-gamma."""
HDR_TRANSFERS = (_PQ, HLG)
"""Codes of the transfer functions with a high dynamic range."""
_LOG_DECADES = {9: 2.0, 10: 2.5}
"""Range of the logarithmic transfer functions, by code."""
_CINEMA = 17
"""Code of SMPTE ST 428, the curve of digital cinema."""
_UNLIKE_SRGB = (*HDR_TRANSFERS, LINEAR_TRANSFER, *_LOG_DECADES, _CINEMA)
"""Codes of the transfer functions whose signal looks wrong on an ordinary screen."""
_DISPLAY_GAMMAS = {4: 2.2, 5: 2.8} | dict.fromkeys((1, 2, 6, 7, 11, 12, 14, 15), 2.4)
"""Exponents by which a screen shows SDR video. ITU-R BT.1886 sets 2.4 for most codes."""

_WHITE_NITS = 203
"""Diffuse white of HDR video (ITU-R BT.2408)."""
_KNEE_LEVEL = 0.6
"""Linear light, relative to diffuse white, above which highlights are compressed."""
_PIXELS_PER_BLOCK = 1 << 15
"""Number of pixels that are tone-mapped at once, so that they stay in the processor's cache."""


@dataclass(frozen=True)
class ToneMap:
    """The conversion of HDR or wide-gamut video to sRGB, as an ordinary screen shows it.

    Attributes:
        transfer: H.273 transfer characteristic.
        primaries: H.273 color primaries.
    """

    transfer: int
    primaries: int

    @property
    def is_hdr(self) -> bool:
        """Whether the signal can be brighter than diffuse white."""
        return self.transfer in HDR_TRANSFERS

    def __call__(self, image: np.ndarray) -> np.ndarray:
        """Convert a uint8 or uint16 image (h, w, 3) to uint16 sRGB."""
        decoding = _tabulate_decoding(self.transfer, self.primaries, white_level(image.dtype))
        encoding = _tabulate_encoding()
        shown = np.empty(image.shape, np.uint16)
        step = max(1, _PIXELS_PER_BLOCK // image.shape[1])
        for start in range(0, len(image), step):
            rows = slice(start, start + step)
            light = _mix_channels(decoding.take(image[rows]), self.transfer, self.primaries)
            light = compress_highlights(light) if self.is_hdr else light
            index = light.clip(0, 1) * (len(encoding) - 1) + 0.5
            shown[rows] = encoding.take(index.astype(np.int32))
        return shown


def needs_conversion(transfer: int, primaries: int) -> bool:
    """Return whether a signal with these H.273 codes needs a `ToneMap` to be shown as sRGB."""
    return transfer in _UNLIKE_SRGB or primaries in WIDE_GAMUTS


def to_linear(values: np.ndarray, transfer: int = 1, primaries: int = 1) -> np.ndarray:
    """Decode RGB (..., 3) in [0, 1] to linear BT.709. HDR has its white where BT.2408 puts it.

    Unless `needs_conversion`, the values count as sRGB, since frame grabbers and browsers pass them
    unchanged.
    """
    light = decode_channels(values, transfer, primaries)
    return _mix_channels(light, transfer, primaries).astype(np.float32)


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


def decode_channels(values: np.ndarray, transfer: int, primaries: int) -> np.ndarray:
    """Do the part of `to_linear` that treats each value on its own. HLG gives scene light."""
    if transfer == _PQ:
        root = values ** (1 / 78.84375)
        ratio = np.maximum(root - 0.8359375, 0) / (18.8515625 - 18.6875 * root)
        return ratio ** (16384 / 2610) * (10_000 / _WHITE_NITS)
    if transfer == HLG:
        high = (np.exp((values - 0.55991073) / 0.17883277) + 0.28466892) / 12
        return np.where(values <= 0.5, values**2 / 3, high)
    if transfer == LINEAR_TRANSFER:
        return values
    if transfer in _LOG_DECADES:
        return np.where(values > 0, 10 ** ((values - 1) * _LOG_DECADES[transfer]), 0)
    if transfer == _CINEMA:
        return values**2.6 * (52.37 / 48)
    if primaries in WIDE_GAMUTS and transfer in _DISPLAY_GAMMAS:
        return values ** _DISPLAY_GAMMAS[transfer]
    return np.where(values <= 0.04045, values / 12.92, ((values + 0.055) / 1.055) ** 2.4)


def encode_hdr(light: np.ndarray, transfer: int) -> np.ndarray:
    """Invert `decode_channels` for one of `HDR_TRANSFERS`. Negative light becomes black."""
    light = np.maximum(light, 0)
    if transfer == HLG:
        high = 0.17883277 * np.log(np.maximum(12 * light - 0.28466892, 1e-6)) + 0.55991073
        return np.where(light <= 1 / 12, np.sqrt(3 * light), high)
    power = (light * (_WHITE_NITS / 10_000)) ** (2610 / 16384)
    return ((0.8359375 + 18.8515625 * power) / (1 + 18.6875 * power)) ** 78.84375


def _mix_channels(light: np.ndarray, transfer: int, primaries: int) -> np.ndarray:
    """Do the rest of `to_linear`: HLG's system gamma, and the change of primaries."""
    pixels = light.reshape(1, -1, 3)
    if transfer == HLG:
        weights = luminance_weights(primaries if primaries in WIDE_GAMUTS else BT2020)
        luminance = cv2.transform(pixels, weights[None])
        pixels = _scale_pixels(pixels, luminance**0.2 * (1000 / _WHITE_NITS))
    if primaries in WIDE_GAMUTS:
        pixels = cv2.transform(pixels, to_bt709(primaries))
    return pixels.reshape(light.shape)


def _scale_pixels(light: np.ndarray, gain: np.ndarray) -> np.ndarray:
    """Multiply RGB (..., 3) by a gain (...). Broadcasting over so short an axis would be slower."""
    return light * cv2.merge([gain.reshape(1, -1)] * 3).reshape(light.shape)


@cache
def _tabulate_decoding(transfer: int, primaries: int, white: int) -> np.ndarray:
    """Return `decode_channels` as float32 for each code from 0 to `white`."""
    return decode_channels(np.linspace(0, 1, white + 1), transfer, primaries).astype(np.float32)


@cache
def _tabulate_encoding() -> np.ndarray:
    """Return `from_linear` as uint16 for evenly spaced light from 0 to 1."""
    return saturate_cast(65535 * from_linear(np.linspace(0, 1, 1 << 18)), np.dtype(np.uint16))
