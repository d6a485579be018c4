"""The processed region of the original video, decoded once and read in small tiles.

Each frame is kept in a temporary file as a Gaussian pyramid of its luma, and one of its chroma
without the first level. That takes 2 bytes per pixel, or 4 if the video has more than 8 bits.
Memory therefore does not grow with the number of frames.

Positions are in original pixels from the corner of the region. The pixel `i` of the level `l` is
centered at `0.5 + i * 2**l`.
"""

import logging
import math
import threading
from collections.abc import Callable
from functools import partial

import cv2
import numpy as np
import torch
import torch.nn.functional as F
from numpy.lib.stride_tricks import sliding_window_view
from torch import Tensor

from omni.errors import OmniError
from omni.geometry.region import Region
from omni.io.video.source import VideoSource
from omni.runtime.kernels import as_input, inline_kernel, kernel
from omni.runtime.memory import release_pages
from omni.runtime.progress import progress_bar, with_progress
from omni.runtime.spooling import spool_frames
from omni.runtime.threads import map_in_order
from omni.tracking.refinement.alignment import Sampler

__all__ = ["OriginalFrames", "make_ring"]

log = logging.getLogger(__name__)

BLUR_SIGMA_PX = 0.5
"""Smoothing of each level, in its own pixels, which reduces the bias of bilinear interpolation."""

NUM_EXTRA_LEVELS = 2
"""Levels below the processing size, in which a surface that is much closer can be compared."""

MIN_NOISE_GRAY_LEVELS = 1 / 32
"""Noise that a video with more than 8 bits is assumed to have, at least."""

MAX_RESIDENT_BYTES = 2**26
"""Size of the frames that may be read before their pages are released."""


class OriginalFrames:
    """Random access to a video, which is decoded by the first call of `load`.

    Args:
        open_video: Returns the video, or raises `OmniError` with advice.
        region: Processed region of the video.

    Attributes:
        region: Processed region of the video.
        processing_level: Level that is about as large as the processed frames.
        num_levels: Number of levels.
        settled: Whether `load` returns at once.
    """

    def __init__(self, open_video: Callable[[], VideoSource], region: Region):
        self._open_video, self.region, self.settled = open_video, region, False
        self.processing_level = max(0, round(-math.log2(region.scale)))
        self.num_levels = self.processing_level + 1 + NUM_EXTRA_LEVELS
        self._sizes = -(-np.array(region.extent) // 2 ** np.arange(self.num_levels)[:, None])
        areas = self._sizes.prod(1)
        self._starts = np.r_[0, areas, 2 * areas[1:]].cumsum()
        self._codes_per_gray_level, self._codes_per_noise = 1, 1.0
        self._frames: np.ndarray | None = None
        self._lock, self._resident = threading.Lock(), set[int]()

    def __reduce__(self) -> tuple[type, tuple]:
        """Let a copy decode the video again."""
        return OriginalFrames, (self._open_video, self.region)

    def load(self) -> bool:
        """Decode the video unless that was tried before, and return whether it is available.

        Logs one warning if it is missing, has changed, or does not fit in the temporary folder.
        """
        with self._lock:
            if not self.settled:
                try:
                    self._frames = self._decode(self._open_video())
                except OmniError as error:
                    log.warning("the tracks are not refined, because %s", error)
                self.settled = True
        return self._frames is not None

    @property
    def num_frames(self) -> int:
        """Length of the loaded video."""
        return len(self._access([]))

    def read_colors(self, frame: int) -> np.ndarray:
        """Return the (H, W, 3) uint8 RGB colors of the region in a loaded frame."""
        start, stop = self._starts[self.num_levels :][:2]
        chroma = self._read(frame)[start:stop].reshape(*self._sizes[1], 2)
        enlarged = cv2.pyrUp(chroma, dstsize=self.region.extent[::-1])
        colors = cv2.cvtColor(
            cv2.merge([self._read_level(frame, 0), enlarged]), cv2.COLOR_YCrCb2RGB
        )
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
        frames, levels = (np.full(len(xy), values, np.int64) for values in (frames, levels))
        xy, offsets = (
            as_input(v, np.float32) for v in (xy, offsets.reshape(-1, *offsets.shape[-2:]))
        )
        layout = self._starts, self._sizes, self._codes_per_gray_level
        return _sample_colors(self._access(frames.tolist()), *layout, frames, levels, xy, offsets)

    def locate_levels(
        self, frames: np.ndarray, levels: np.ndarray
    ) -> tuple[np.ndarray, float, np.ndarray]:
        """Tell a kernel where to read the luma of loaded frames (...) on levels (...).

        Returns:
            The flat video, the factor that gives the unit of `read_tiles`, and the first index,
            height, width and level (..., 4) of each image.
        """
        video = self._access(np.flatnonzero(np.bincount(frames.ravel())).tolist())
        first = frames * video.shape[1] + self._starts[levels]
        images = np.stack([first, *self._sizes.T[:, levels], levels], -1)
        return video.reshape(-1), 1 / self._codes_per_noise, as_input(images)

    def read_tiles(self, frames: Tensor, levels: Tensor, xy: Tensor, side: int) -> Sampler:
        """Copy the luma around N points in loaded frames to their device.

        Its unit is a gray level, or else the smaller noise of a video with more than 8 bits.

        Args:
            frames: (N,) frame indices.
            levels: (N,) levels of the pyramid.
            xy: (N, 2) finite positions.
            side: Side of a tile in pixels of its level. Samples beyond it count as outside.
        """
        spacing, sizes = 2.0 ** levels[:, None], xy.new_tensor(self._sizes[:, [1, 0]])[levels]
        extent = sizes.clamp(max=side)
        corner = (
            ((xy - 0.5) / spacing - (side - 1) / 2).round().clamp(min=0).minimum(sizes - extent)
        )
        keys = torch.column_stack([frames * self.num_levels + levels, corner.long()])
        (groups, left, top), tiles = (
            keys.cpu().numpy().T,
            np.zeros((len(xy), side, side), np.float32),
        )
        for group in np.unique(groups).tolist():
            image, rows = self._read_level(*divmod(group, self.num_levels)), groups == group
            height, width = np.minimum(image.shape, side)
            windows = sliding_window_view(image, (height, width))
            tiles[rows, :height, :width] = windows[top[rows], left[rows]]
        images = torch.from_numpy(tiles).to(xy.device)[:, None].div_(self._codes_per_noise)
        # In the coordinates of `grid_sample`, the pixel centers of a tile span -1 to 1.
        unit, center = spacing * (side - 1) / 2, 0.5 + spacing * (corner + (side - 1) / 2)
        half = ((extent - 1) / (side - 1))[..., None]

        def sample(transform: Tensor, offsets: Tensor) -> tuple[Tensor, Tensor]:
            grid = (transform - F.pad(center[..., None], (2, 0))) / unit[..., None] @ offsets
            values = F.grid_sample(
                images, grid.mT[:, None], padding_mode="border", align_corners=True
            )[:, 0, 0]
            margin = half - grid.sub_(half - 1).abs_()
            return values, torch.minimum(*margin.unbind(1)).mul_(side - 1).clamp_(0, 1)

        return sample

    def _decode(self, video: VideoSource) -> np.ndarray:
        if video.curve and video.curve.noise is not None:
            self._codes_per_gray_level = 256
            self._codes_per_noise = 256 * min(max(video.curve.noise, MIN_NOISE_GRAY_LEVELS), 1)
        packed = map_in_order(partial(self._pack, video), video.native_frames())
        with progress_bar("reading the video", len(video), unit="frames") as bar:
            frames = with_progress(packed, bar.update)
            with spool_frames(frames, len(video)) as spooled:
                return spooled  # the memory map keeps the file

    def _pack(self, video: VideoSource, image: np.ndarray) -> np.ndarray:
        """Concatenate the levels of the luma and of the chroma of a native frame."""
        image, codes = self.region.crop(image), self._codes_per_gray_level
        if codes == 1:
            image = video.to_uint8(image)
        else:
            image = np.rint(codes * video.to_gray_levels(image)).astype(np.uint16)
        luma, *others = cv2.split(cv2.cvtColor(image, cv2.COLOR_RGB2YCrCb))
        luma, lumas, chromas = luma.astype(np.float32), [], [cv2.merge(others)]
        for _ in range(self.num_levels):
            lumas.append(np.rint(cv2.GaussianBlur(luma, (3, 3), BLUR_SIGMA_PX)).astype(image.dtype))
            luma = cv2.pyrDown(luma)
            chromas.append(cv2.pyrDown(chromas[-1]))
        return np.concatenate([*lumas, *chromas[1:-1]], axis=None)

    def _read_level(self, frame: int, level: int) -> np.ndarray:
        start, stop = self._starts[level : level + 2]
        return self._read(frame)[start:stop].reshape(self._sizes[level])

    def _read(self, frame: int) -> np.ndarray:
        return self._access([frame])[frame]

    def _access(self, frames: list[int]) -> np.ndarray:
        """Return the packed video (T, size), of which some frames are about to be read."""
        assert self._frames is not None
        video = np.asarray(self._frames)
        if not self._resident.issuperset(frames):
            self._resident = self._resident.union(frames)
            if len(self._resident) > max(2, MAX_RESIDENT_BYTES // video[0].nbytes):
                release_pages([self._frames])
                self._resident = set(frames)
        return video


def make_ring(count: int, radius: float) -> np.ndarray:
    """Return evenly spaced float32 offsets (count, 2) on a circle, for `sample_colors`."""
    angles = 2 * np.pi * np.arange(count) / count
    return (radius * np.c_[np.cos(angles), np.sin(angles)]).astype(np.float32)


@kernel
def _sample_colors(
    video: np.ndarray,
    starts: np.ndarray,
    sizes: np.ndarray,
    codes: int,
    frames: np.ndarray,
    levels: np.ndarray,
    xy: np.ndarray,
    offsets: np.ndarray,
) -> np.ndarray:
    """Do `OriginalFrames.sample_colors` in the packed video, with offsets (N or 1, P, 2)."""
    colors, unit = np.empty((len(xy), offsets.shape[1], 3), np.float32), 1 / codes
    for n in range(len(xy)):
        frame, row = video[frames[n]], min(n, len(offsets) - 1)
        level, coarse = levels[n], max(levels[n], 1)
        scale, ratio, chroma = 0.5**level, 0.5 ** (coarse - level), starts[len(sizes) + coarse - 1]
        for p in range(offsets.shape[1]):
            x = (xy[n, 0] - 0.5) * scale + offsets[row, p, 0]
            y = (xy[n, 1] - 0.5) * scale + offsets[row, p, 1]
            luma = unit * _interpolate(frame, starts[level], 1, sizes, level, x, y)
            x, y = ratio * x, ratio * y
            red = unit * _interpolate(frame, chroma, 2, sizes, coarse, x, y) - 128
            blue = unit * _interpolate(frame, chroma + 1, 2, sizes, coarse, x, y) - 128
            colors[n, p, 0] = luma + 1.403 * red  # ITU-R BT.601
            colors[n, p, 1] = luma - 0.714 * red - 0.344 * blue
            colors[n, p, 2] = luma + 1.773 * blue
    return colors


@inline_kernel
def _interpolate(
    frame: np.ndarray, start: int, stride: int, sizes: np.ndarray, level: int, x: float, y: float
) -> float:
    """Interpolate one plane of a packed frame at pixel indices, which may be NaN."""
    height, width = sizes[level, 0], sizes[level, 1]
    x, y = min(x, width - 1.0) if x > 0 else 0.0, min(y, height - 1.0) if y > 0 else 0.0
    first = start + stride * (int(y) * width + int(x))
    right, below = stride * (x < width - 1), first + stride * width * (y < height - 1)
    x, y = x - int(x), y - int(y)
    upper = (1 - x) * frame[first] + x * frame[first + right]
    return (1 - y) * upper + y * ((1 - x) * frame[below] + x * frame[below + right])
