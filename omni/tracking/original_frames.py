"""The processed region of the original video, decoded on demand.

A frame is packed as a Gaussian pyramid of its luma, and one of its chroma without the first level.
That takes 2 bytes per pixel, or 4 if the video has more than 8 bits. A bounded number of frames is
kept in a temporary file, so neither that nor the memory grows with the length of the video.

Positions are in original pixels from the corner of the region. The pixel `i` of the level `l` is
centered at `0.5 + i * 2**l`.
"""

import logging
import math
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from functools import partial
from typing import Any

import cv2
import numpy as np

from omni.errors import OmniError
from omni.geometry.bilinear import bracket, sample_plane
from omni.geometry.region import Region
from omni.io.video.source import VideoSource
from omni.runtime.forking import ForkSafeLock, PerProcess
from omni.runtime.kernels import as_input, inline_kernel, kernel
from omni.runtime.threads import chunk_slices
from omni.tracking.frame_cache import FrameCache

__all__ = ["OriginalFrames"]

log = logging.getLogger(__name__)

BLUR_SIGMA_PX = 0.5
"""Smoothing of each level, in its own pixels, which reduces the bias of bilinear interpolation."""

NUM_EXTRA_LEVELS = 2
"""Levels below the processing size, in which a surface that is much closer can be compared."""

MIN_NOISE_GRAY_LEVELS = 1 / 32
"""Noise that a video with more than 8 bits is assumed to have, at least."""


class OriginalFrames:
    """Random access to a video, whose frames are decoded when they are first read.

    `load` must succeed before anything is read. Reading raises the errors of `prefetch`.

    Args:
        open_video: Returns the video, or raises `OmniError` with advice.
        region: Processed region of the video.

    Attributes:
        open_video: That function.
        region: Processed region of the video.
        processing_level: Level that is about as large as the processed frames.
        num_levels: Number of levels.
        layout: (levels, 4) first index in a packed frame, height, width and number of each level of
            the luma.
        unit: Factor that converts the luma to gray levels or, for a video with more than 8 bits, to
            multiples of its smaller noise.
        num_frames: Length of the loaded video.
        max_held: Number of frames that `hold` takes at once.
    """

    def __init__(self, open_video: Callable[[], VideoSource], region: Region):
        self.open_video = open_video
        self.region = region
        self.processing_level = max(0, round(-math.log2(region.scale)))
        self.num_levels = self.processing_level + 1 + NUM_EXTRA_LEVELS

        # A packed frame holds all levels of the luma, and then those of both chroma channels.
        levels = np.arange(self.num_levels)
        self._sizes = np.ceil(region.extent / 2 ** levels[:, None]).astype(np.int64)
        areas = self._sizes.prod(1)
        self._starts = np.r_[0, areas, 2 * areas[1:]].cumsum()
        self.layout = np.c_[self._starts[levels], self._sizes, levels].astype(np.int64)

        self._was_opened = False
        self._codes_per_gray_level = 1
        self.unit = 1.0
        self.num_frames = 0
        self.max_held = 0
        self._lock = ForkSafeLock()

    def __reduce__(self) -> tuple[type, tuple]:
        """Let a copy decode the video again."""
        return OriginalFrames, (self.open_video, self.region)

    def load(self) -> bool:
        """Open the video unless that was tried before, and return whether it is available.

        Logs one warning if it is missing, has changed, or does not fit in the temporary folder.
        """
        with self._lock:
            if not self._was_opened:
                try:
                    self._open(self.open_video())
                except OmniError as error:
                    log.warning("the tracks are not refined, because %s", error)
                self._was_opened = True
        return self.num_frames > 0

    def preload(self) -> None:
        """Call `load`, and decode a video that is kept as a whole. A failure is only logged."""
        try:
            if self.load():
                self.prefetch(range(self.num_frames))
        except OmniError as error:
            log.warning("tracks cannot be refined, because %s", error)

    @property
    def settled(self) -> bool:
        """Whether `preload` has nothing left to do."""
        is_kept_whole = 0 < self.num_frames == self.max_held
        return self._was_opened and (not is_kept_whole or self._get_cache().is_complete)

    def prefetch(self, frames: Sequence[int]) -> None:
        """Announce distinct, ascending frames, which is faster than decoding them one by one.

        Nothing is done if there are more than `max_held`.

        Raises:
            OmniError: The video has changed since `load`, or the temporary folder is full.
            IndexError: The frames are outside the video.
        """
        self._get_cache().prefetch(frames)

    @contextmanager
    def hold(self, frames: Sequence[int]) -> Iterator[tuple[np.ndarray, np.ndarray]]:
        """Yield packed frames (slots, size), and the rows (F,) of distinct, ascending frames (F,).

        Only these rows may be read, and only within the block, which must read no other frames.
        """
        cache = self._get_cache()
        with cache.hold(frames) as rows:
            yield cache.slots, np.array(rows, np.int64)

    def read_colors(self, frame: int) -> np.ndarray:
        """Return the (H, W, 3) uint8 RGB colors of the region in a loaded frame."""
        start, stop = self._starts[self.num_levels : self.num_levels + 2]
        with self.hold([frame]) as (video, (row,)):
            chroma = video[row, start:stop].reshape(*self._sizes[1], 2)
            enlarged = cv2.pyrUp(chroma, dstsize=self.region.extent[::-1])
            luma = video[row, : self._starts[1]].reshape(self._sizes[0])
            colors = cv2.cvtColor(cv2.merge([luma, enlarged]), cv2.COLOR_YCrCb2RGB)
        return cv2.convertScaleAbs(colors, alpha=1 / self._codes_per_gray_level)

    def sample_colors(
        self,
        frames: np.ndarray | int,
        levels: np.ndarray | int,
        xy: np.ndarray,
        offsets: np.ndarray,
    ) -> np.ndarray:
        """Interpolate loaded frames around N points, and repeat their border.

        Args:
            frames: (N,) frame indices, or one for all.
            levels: (N,) levels of the pyramid, or one for all.
            xy: (N, 2) positions.
            offsets: (N, P, 2) or (P, 2) offsets from them, in pixels of their levels.

        Returns:
            (N, P, 3) float32 RGB colors in gray levels.
        """
        levels = np.full(len(xy), levels, np.int64)
        xy = as_input(xy, np.float32)
        offsets = as_input(offsets.reshape(-1, *offsets.shape[-2:]), np.float32)
        if isinstance(frames, np.ndarray):
            used, index = np.unique(frames, return_inverse=True)
        else:
            used, index = np.array([frames]), np.zeros(len(xy), np.int64)

        colors = np.empty((len(xy), offsets.shape[1], 3), np.float32)
        layout = self._starts, self._sizes, self._codes_per_gray_level
        for part in chunk_slices(len(used), self.max_held):
            with self.hold(used[part].tolist()) as (video, held):
                rows = np.full(len(used), -1)
                rows[part] = held
                _sample_colors(video, *layout, rows[index], levels, xy, offsets, colors)
        return colors

    def read_patch(self, frame: int, level: int, xy: np.ndarray, radius: int) -> np.ndarray:
        """Return `sample_colors` (S, S, 3) within `radius` pixels of a level around a point (2,).

        All rows of a square share their interpolation, which makes this several times as fast.
        """
        x, y = xy.tolist()
        layout = self._starts, self._sizes, self._codes_per_gray_level
        cache = self._get_cache()
        with cache.hold([frame]) as (row,):
            return _read_patch(cache.slots[row], *layout, level, x, y, radius)

    def _open(self, video: VideoSource) -> None:
        video.check_unchanged()
        dtype: np.dtype = np.dtype(np.uint8)
        if video.curve and video.curve.noise is not None:
            self._codes_per_gray_level = 256
            dtype = np.dtype(np.uint16)
            self.unit = 1 / (256 * min(max(video.curve.noise, MIN_NOISE_GRAY_LEVELS), 1))
        # The cache does not refer to this object, so that deleting it frees the file at once.
        pack = partial(_pack, video, self.region, self.num_levels, self._codes_per_gray_level)
        caches = PerProcess(partial(FrameCache, video, pack, int(self._starts[-1]), dtype))
        first = caches.get()
        self.max_held = len(first.slots)
        # In a long video, a forked process would overwrite the frames that its parent reads.
        self._get_cache = (lambda: first) if self.max_held == len(video) else caches.get
        self.num_frames = len(video)


def _pack(
    video: VideoSource, region: Region, num_levels: int, codes: int, image: np.ndarray
) -> np.ndarray:
    """Concatenate the levels of a native frame's luma and chroma, with `codes` per gray level."""
    image = region.crop(image)
    if codes == 1:
        image = video.to_uint8(image)
    else:
        image = np.rint(codes * video.to_gray_levels(image)).astype(np.uint16)
    luma, *chroma = cv2.split(cv2.cvtColor(image, cv2.COLOR_RGB2YCrCb))
    luma = luma.astype(np.float32)
    lumas = []
    chromas = [cv2.merge(chroma)]
    for _ in range(num_levels):
        smooth = cv2.GaussianBlur(luma, (3, 3), BLUR_SIGMA_PX)
        lumas.append(np.rint(smooth, out=smooth).astype(image.dtype))
        luma = cv2.pyrDown(luma)
        chromas.append(cv2.pyrDown(chromas[-1]))
    return np.concatenate([*lumas, *chromas[1:-1]], axis=None)


@kernel
def _sample_colors(
    video: np.ndarray,
    starts: np.ndarray,
    sizes: np.ndarray,
    codes: int,
    slots: np.ndarray,
    levels: np.ndarray,
    xy: np.ndarray,
    offsets: np.ndarray,
    colors: np.ndarray,
) -> None:
    """Fill in `OriginalFrames.sample_colors`, given offsets (N or 1, P, 2).

    `slots` (N,) are the rows of the packed video, or -1 for the points to skip.
    """
    unit = np.float32(1 / codes)
    flat = video.reshape(-1)
    neutral = np.float32(128)
    for n in range(len(xy)):
        if slots[n] < 0:
            continue
        first = slots[n] * video.shape[1]
        row = min(n, len(offsets) - 1)
        level = levels[n]
        coarse = max(levels[n], 1)  # the chroma has no first level
        luma_start = first + starts[level]
        chroma_start = first + starts[len(sizes) + coarse - 1]
        size = (sizes[level, 0], sizes[level, 1])
        small = (sizes[coarse, 0], sizes[coarse, 1])
        scale = 0.5**level
        ratio = np.float32(0.5 ** (coarse - level))
        left = np.float32((xy[n, 0] - 0.5) * scale)
        top = np.float32((xy[n, 1] - 0.5) * scale)
        for p in range(offsets.shape[1]):
            x = left + offsets[row, p, 0]
            y = top + offsets[row, p, 1]
            luma = unit * sample_plane(flat, luma_start, 1, size, x, y)
            red = unit * sample_plane(flat, chroma_start, 2, small, ratio * x, ratio * y) - neutral
            blue = (
                unit * sample_plane(flat, chroma_start + 1, 2, small, ratio * x, ratio * y)
                - neutral
            )
            colors[n, p, 0], colors[n, p, 1], colors[n, p, 2] = _to_rgb(luma, red, blue)


@kernel
def _read_patch(
    frame: np.ndarray,
    starts: np.ndarray,
    sizes: np.ndarray,
    codes: int,
    level: int,
    x: float,
    y: float,
    radius: int,
) -> np.ndarray:
    """Do `OriginalFrames.read_patch` in a packed frame."""
    side = 2 * radius + 1
    left = (x - 0.5) * 0.5**level - radius
    top = (y - 0.5) * 0.5**level - radius
    coarse = max(level, 1)
    ratio = 0.5 ** (coarse - level)
    chroma = starts[len(sizes) + coarse - 1]
    lumas = _sample_square(frame[starts[level] :], 1, sizes[level], left, top, 1.0, side)
    reds = _sample_square(frame[chroma:], 2, sizes[coarse], left, top, ratio, side)
    blues = _sample_square(frame[chroma + 1 :], 2, sizes[coarse], left, top, ratio, side)

    colors = np.empty(3 * side * side, np.float32)
    unit = np.float32(1 / codes)
    neutral = np.float32(128)
    for p in range(side * side):
        rgb = _to_rgb(unit * lumas[p], unit * reds[p] - neutral, unit * blues[p] - neutral)
        colors[3 * p], colors[3 * p + 1], colors[3 * p + 2] = rgb
    return colors.reshape(side, side, 3)


@kernel
def _sample_square(
    plane: np.ndarray,
    stride: int,
    size: np.ndarray,
    left: float,
    top: float,
    scale: float,
    side: int,
) -> np.ndarray:
    """Interpolate a flat channel of `size` (h, w) at the indices `scale * (left + i, top + j)`.

    `stride` is the number of values per pixel, and `scale` is at most 1. The result is flat too.
    """
    height, width = size[0], size[1]
    columns = np.empty((2, side), np.uint64)
    weights = np.empty(side, np.float32)
    for i in range(side):
        before, after, weights[i] = bracket(np.float32(scale * (left + i)), width)
        columns[0, i], columns[1, i] = stride * before, stride * after

    # Interpolate each row that is needed once, and then between the rows.
    first = np.int64(bracket(np.float32(scale * top), height)[0])
    last = np.int64(bracket(np.float32(scale * (top + (side - 1))), height)[1])
    rows = np.empty((last + 1 - first, side), np.float32)
    for j in range(len(rows)):
        row = plane[stride * width * (first + j) :]
        for i in range(side):
            value = np.float32(row[columns[0, i]])
            rows[j, i] = value + weights[i] * (np.float32(row[columns[1, i]]) - value)
    square = np.empty((side, side), np.float32)
    for j in range(side):
        before, after, weight = bracket(np.float32(scale * (top + j)), height)
        above, below = rows[before - first], rows[after - first]
        for i in range(side):
            square[j, i] = above[i] + weight * (below[i] - above[i])
    return square.reshape(-1)


@inline_kernel
def _to_rgb(luma: Any, red: Any, blue: Any) -> tuple[Any, Any, Any]:
    """Convert a float32 luma and color differences as in ITU-R BT.601."""
    green = luma - np.float32(0.714) * red - np.float32(0.344) * blue
    return luma + np.float32(1.403) * red, green, luma + np.float32(1.773) * blue
