"""The processed region of the original video, decoded once and read in small tiles.

Each frame is kept in a temporary file as a Gaussian pyramid of its luma, with its chroma at half
the resolution: 1.8 bytes per pixel. Memory therefore does not grow with the number of frames.

Positions are in original pixels from the corner of the region. The pixel `i` of the level `l` is
centered at `0.5 + i * 2**l`.
"""

import logging
import math
import threading
from collections.abc import Callable
from itertools import accumulate

import cv2
import numpy as np
import torch
import torch.nn.functional as F
from numpy.lib.stride_tricks import sliding_window_view
from torch import Tensor

from omni.errors import OmniError
from omni.geometry.region import Region
from omni.io.video.source import VideoSource
from omni.runtime.memory import release_pages
from omni.runtime.progress import progress_bar, with_progress
from omni.runtime.spooling import spool_frames
from omni.runtime.threads import map_in_order
from omni.tracking.refinement.alignment import Sampler

__all__ = ["OriginalFrames"]

log = logging.getLogger(__name__)

BLUR_SIGMA_PX = 0.5
"""Smoothing of each level, in its own pixels, which reduces the bias of bilinear interpolation."""

NUM_EXTRA_LEVELS = 2
"""Levels below the processing size, in which a surface that is much closer can be compared."""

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
        self._starts = [0, *accumulate(self._sizes.prod(1).tolist())]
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

    def read_colors(self, frame: int) -> np.ndarray:
        """Return the (H, W, 3) uint8 RGB colors of the region in a loaded frame."""
        chroma = self._read(frame)[self._starts[-1] :].reshape(*self._sizes[1], 2)
        planes = self._read_level(frame, 0), cv2.resize(chroma, self.region.extent[::-1])
        return cv2.cvtColor(cv2.merge(planes), cv2.COLOR_YCrCb2RGB)

    def read_tiles(self, frames: Tensor, levels: Tensor, xy: Tensor, side: int) -> Sampler:
        """Copy the surroundings of N points in loaded frames to their device.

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
        (groups, left, top), tiles = keys.cpu().numpy().T, np.zeros((len(xy), side, side), np.uint8)
        for group in np.unique(groups).tolist():
            image, rows = self._read_level(*divmod(group, self.num_levels)), groups == group
            height, width = np.minimum(image.shape, side)
            windows = sliding_window_view(image, (height, width))
            tiles[rows, :height, :width] = windows[top[rows], left[rows]]
        images = torch.from_numpy(tiles).to(xy.device)[:, None].float()
        # In the coordinates of `grid_sample`, the pixel centers of a tile span -1 to 1.
        unit, center = spacing * (side - 1) / 2, 0.5 + spacing * (corner + (side - 1) / 2)
        half = ((extent - 1) / (side - 1))[..., None]

        def sample(transform: Tensor, offsets: Tensor) -> tuple[Tensor, Tensor]:
            grid = (transform - F.pad(center[..., None], (2, 0))) / unit[..., None] @ offsets
            values = F.grid_sample(images, grid.mT[:, None], align_corners=True)[:, 0, 0]
            margin = half - grid.sub_(half - 1).abs_()
            return values, torch.minimum(*margin.unbind(1)).mul_(side).clamp_(0, 1)

        return sample

    def _decode(self, video: VideoSource) -> np.ndarray:
        with progress_bar("reading the video", len(video), unit="frames") as bar:
            frames = with_progress(map_in_order(self._pack, video), bar.update)
            with spool_frames(frames, len(video)) as spooled:
                return spooled  # the memory map keeps the file

    def _pack(self, image: np.ndarray) -> np.ndarray:
        """Concatenate the levels and the chroma of an RGB frame."""
        planes = cv2.cvtColor(self.region.crop(image), cv2.COLOR_RGB2YCrCb)
        level: np.ndarray = planes[..., 0].astype(np.float32)
        parts = []
        for _ in range(self.num_levels):
            parts.append(cv2.convertScaleAbs(cv2.GaussianBlur(level, (3, 3), BLUR_SIGMA_PX)))
            level = cv2.pyrDown(level)
        chroma = cv2.resize(planes, parts[1].shape[::-1], interpolation=cv2.INTER_AREA)[..., 1:]
        return np.concatenate([*parts, chroma], axis=None)

    def _read_level(self, frame: int, level: int) -> np.ndarray:
        start, stop = self._starts[level : level + 2]
        return self._read(frame)[start:stop].reshape(self._sizes[level])

    def _read(self, frame: int) -> np.ndarray:
        assert self._frames is not None
        if len(self._resident | {frame}) > max(2, MAX_RESIDENT_BYTES // self._frames.shape[1]):
            release_pages([self._frames])
            self._resident = set()
        self._resident.add(frame)
        return np.asarray(self._frames)[frame]
