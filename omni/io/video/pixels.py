"""Conversion between RGB images and the sample planes of video frames.

The color matrices (ITU-T H.273) are applied here because FFmpeg's scaler truncates, which darkens
a video with every edit. Chroma is upsampled by repetition and downsampled by averaging, so a round
trip neither blurs nor shifts it.
"""

from dataclasses import dataclass
from typing import Self

import av
import cv2
import numpy as np

from omni.io.images.levels import saturate_cast, white_level
from omni.io.images.primaries import BT2020
from omni.io.video.matrices import (
    COMMON_MATRICES,
    NONLINEAR_MATRICES,
    SUPPORTED_MATRICES,
    build_matrix,
    decode_nonlinear,
)

__all__ = ["BT709", "PixelFormat", "frame_to_image"]

BT709 = 1
"""ITU-T H.273 code of the color matrix of high-definition video."""
_BT601 = 6
"""ITU-T H.273 code of the color matrix of standard-definition video."""

_CHROMA_STEPS = {"420": (2, 2), "422": (2, 1), "444": (1, 1)}
"""Spacing (x, y) of the chroma samples in pixels, by YUV layout."""


@dataclass(frozen=True)
class PixelFormat:
    """A planar pixel format and the meaning of its samples.

    Attributes:
        layout: `gray`, `rgb`, or the chroma subsampling of YUV: `420`, `422` or `444`.
        bits: Bits per sample: 8, 10, 12 or 16.
        alpha: Whether there is an alpha plane.
        full_range: Whether YUV uses all code values instead of 16 to 235.
        matrix: H.273 code point of the YUV matrix. `to_planes` needs a linear one.
        primaries: H.273 color primaries, on which some uncommon matrices depend.
        transfer: H.273 transfer characteristic, on which the nonlinear matrices depend.
    """

    layout: str = "420"
    bits: int = 8
    alpha: bool = False
    full_range: bool = False
    matrix: int = BT709
    primaries: int = BT709
    transfer: int = BT709

    @classmethod
    def from_frame(cls, frame: av.VideoFrame, only_common: bool = False) -> Self:
        """Return the smallest format that holds a decoded frame. Untagged HD is BT.709.

        With `only_common`, an uncommon matrix is replaced as in omni 0.2.
        """
        stored = frame.format
        depth = max(part.bits for part in stored.components)
        bits = next((bits for bits in (8, 10, 12) if depth <= bits), 16)
        alpha = any(part.is_alpha for part in stored.components)
        if len(stored.components) == 1 and not stored.has_palette:
            return cls("gray", bits)
        if stored.is_rgb or len(stored.components) < 3:
            return cls("rgb", bits, alpha)
        layout = "420" if stored.chroma_height(4) < 4 else "422"
        layout = "444" if stored.chroma_width(4) == 4 else layout
        matrix = int(frame.colorspace)
        matrix = BT2020 if only_common and matrix == 10 else matrix  # its constant luminance
        if matrix not in (COMMON_MATRICES if only_common else SUPPORTED_MATRICES):
            matrix = BT709 if frame.width >= 1280 or frame.height > 576 else _BT601
        tags = () if matrix in COMMON_MATRICES else (frame.color_primaries, frame.color_trc)
        full_range = frame.color_range == 2 or "yuvj" in stored.name
        return cls(layout, bits, alpha, full_range, matrix, *map(int, tags))

    @property
    def is_yuv(self) -> bool:
        """Whether the planes are luma and chroma."""
        return self.layout in _CHROMA_STEPS

    @property
    def chroma_steps(self) -> tuple[int, int]:
        """Pixels per chroma sample, along x and y."""
        return _CHROMA_STEPS.get(self.layout, (1, 1))

    @property
    def dtype(self) -> np.dtype:
        """The type of a sample."""
        return np.dtype(np.uint8 if self.bits == 8 else np.uint16)

    @property
    def name(self) -> str:
        """FFmpeg's name of the format."""
        a = "a" if self.alpha else ""
        base = {"gray": "gray", "rgb": f"gbr{a}p"}.get(self.layout, f"yuv{a}{self.layout}p")
        return base if self.bits == 8 else f"{base}{self.bits}le"

    def read_planes(self, frame: av.VideoFrame) -> list[np.ndarray]:
        """Return the planes (h, w) of a frame; they are views if it already has this format."""
        if frame.format.name.replace("yuvj", "yuv") != self.name:
            levels = "JPEG" if self.full_range or not self.is_yuv else "MPEG"
            # The scaler refuses an uncommon matrix, although it only has to copy the samples.
            is_uncommon = frame.colorspace not in (*COMMON_MATRICES, 0, 2)
            matrix = "ITU709" if self.is_yuv and is_uncommon else None
            frame = frame.reformat(
                format=self.name,
                src_colorspace=matrix,
                dst_colorspace=matrix,
                src_color_range=levels,
                dst_color_range=levels,
            )
        return [
            np.frombuffer(memoryview(plane), self.dtype).reshape(plane.height, -1)[:, : plane.width]
            for plane in frame.planes
        ]

    def make_frame(self, planes: list[np.ndarray]) -> av.VideoFrame:
        """Assemble planes (h, w) into a frame."""
        frame = av.VideoFrame(planes[0].shape[1], planes[0].shape[0], self.name)
        for target, plane in zip(self.read_planes(frame), planes, strict=True):
            target[:] = plane
        return frame

    def to_image(self, planes: list[np.ndarray]) -> np.ndarray:
        """Convert planes to RGB(A) (H, W, 3 or 4) that spans the range of `dtype`."""
        height, width = planes[0].shape
        x, y = self.chroma_steps
        colors = planes * 3 if self.layout == "gray" else planes[:3]
        colors[1:] = [
            cv2.resize(plane, None, fx=x, fy=y, interpolation=cv2.INTER_NEAREST)[:height, :width]
            for plane in colors[1:]
        ]
        white = white_level(self.dtype)
        inverse = np.linalg.inv(np.vstack([self._from_rgb(), [0, 0, 0, 1]]))[:3]
        if self.matrix in NONLINEAR_MATRICES:
            signal = cv2.transform(cv2.merge(colors).astype(np.float32), inverse)
            rgb = decode_nonlinear(signal, self.matrix, self.primaries, self.transfer)
            image = saturate_cast(rgb * white, self.dtype)
        else:
            image = cv2.transform(cv2.merge(colors), inverse * white)
        if not self.alpha:
            return image
        return np.dstack(
            [image, saturate_cast(planes[3] * (white / (2**self.bits - 1)), self.dtype)]
        )

    def to_planes(self, image: np.ndarray, fast: bool = False) -> list[np.ndarray]:
        """Convert RGB(A) (H, W, 3 or 4) of any type to planes.

        `fast` computes in 8 bits, and may be one code off. It needs uint8 RGB of even size, and
        8-bit YUV.
        """
        if fast:
            luma, *chroma = cv2.split(cv2.transform(image, self._from_rgb() / [255, 255, 255, 1]))
            size = luma.shape[1] // self.chroma_steps[0], luma.shape[0] // self.chroma_steps[1]
            return [luma, *(cv2.resize(c, size, interpolation=cv2.INTER_AREA) for c in chroma)]
        values = image.astype(np.float32) / white_level(image.dtype)
        max_code = 2**self.bits - 1
        planes = list(cv2.split(cv2.transform(values[..., :3], self._from_rgb())))
        height, width = image.shape[:2]
        x, y = self.chroma_steps
        for index in 1, 2:
            padded = np.pad(planes[index], ((0, height % y), (0, width % x)), "edge")
            size = padded.shape[1] // x, padded.shape[0] // y
            planes[index] = cv2.resize(padded, size, interpolation=cv2.INTER_AREA)
        planes = planes[:1] if self.layout == "gray" else planes
        if self.alpha:
            planes.append(values[..., 3] * max_code)
        return [np.rint(plane).clip(0, max_code).astype(self.dtype) for plane in planes]

    def _from_rgb(self) -> np.ndarray:
        """Return the affine map (3, 4) from RGB in [0, 1] to code values.

        For a nonlinear matrix, it starts from luma and chroma instead.
        """
        max_code = 2**self.bits - 1
        unit = 2 ** (self.bits - 8)
        if not self.is_yuv:
            return max_code * np.eye(4)[[1, 2, 0]]
        is_linear = self.matrix not in NONLINEAR_MATRICES
        matrix = build_matrix(self.matrix, self.primaries) if is_linear else np.eye(3)
        if self.full_range:
            return np.c_[max_code * matrix, [0, 128 * unit, 128 * unit]]
        return unit * np.c_[np.diag([219, 224, 224]) @ matrix, [16, 128, 128]]


def frame_to_image(frame: av.VideoFrame, only_common: bool = False) -> np.ndarray:
    """Convert a frame to RGB(A) (H, W, 3 or 4): uint8, or uint16 if it has more than 8 bits.

    See `PixelFormat.from_frame` for `only_common`.
    """
    pixels = PixelFormat.from_frame(frame, only_common)
    if not pixels.is_yuv and pixels.bits == 8:
        return frame.to_ndarray(format="rgba" if pixels.alpha else "rgb24")
    return pixels.to_image(pixels.read_planes(frame))
