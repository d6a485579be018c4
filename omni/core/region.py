"""The processed region of a video."""

from dataclasses import dataclass

import numpy as np

from omni.geometry.coords import Array, constant_like, grid_queries, inside, rescale

__all__ = ["Region"]


@dataclass(frozen=True)
class Region:
    """The part of a video's frames that is processed, and at which size.

    Attributes:
        video: (H, W) of the frames, of whose raster pixels public results are.
        corner: (x, y) of the part in them, whole pixels.
        extent: (H', W') of the part.
        size: (h, w) at which it is processed.

    >>> part = Region((1080, 1920), (800, 400), (200, 300), (100, 150))
    >>> part.processed(np.array([900.0, 500.0])).tolist()
    [50.0, 50.0]
    >>> part.queries_at(7, np.array([[50.0, 50.0]])).tolist()
    [[7.0, 500.0, 900.0]]
    """

    video: tuple[int, int]
    corner: tuple[int, int]
    extent: tuple[int, int]
    size: tuple[int, int]

    @property
    def scale(self) -> float:
        """Processing pixels for one pixel of the video."""
        return self.size[0] / self.extent[0]

    def to_processing(self, xy: Array) -> Array:
        """Positions `(..., 2)` in the video as those at the processing resolution."""
        return rescale(xy - constant_like(xy, self.corner), self.extent, self.size)

    def to_original(self, xy: Array) -> Array:
        """Inverse of `processed`."""
        return rescale(xy, self.size, self.extent) + constant_like(xy, self.corner)

    def query_positions(self, queries: np.ndarray) -> np.ndarray:
        """Positions `(N, 2)` float32 at the processing resolution of queries `(N, 3)` t, y, x."""
        return self.to_processing(queries[:, :0:-1]).astype(np.float32)

    def make_queries(self, frame: float, xy: np.ndarray) -> np.ndarray:
        """Inverse of `position_of`, in one frame."""
        return np.insert(self.to_original(xy)[:, ::-1], 0, frame, axis=1).astype(np.float32)

    def contains(self, xy: np.ndarray) -> np.ndarray:
        """`(...)` bool: positions `(..., 2)` in the video that lie in the part, edges included."""
        return inside(xy - constant_like(xy, self.corner), self.extent)

    def grid_queries(self, frame: float, stride: int) -> np.ndarray:
        """Those of `grid_queries` on the part alone, in pixels of the video."""
        shift = np.array((0, *self.corner[::-1]), np.float32)
        return grid_queries(self.extent, frame, stride) + shift

    def crop(self, picture: np.ndarray) -> np.ndarray:
        """The part `(H', W', ...)` of a picture `(H, W, ...)`."""
        (x, y), (height, width) = self.corner, self.extent
        return picture[y : y + height, x : x + width]

    def paste(self, part: np.ndarray, around: float = 0) -> np.ndarray:
        """A picture `(H, W, ...)` that is `part` `(H', W', ...)` where that lies."""
        if self.extent == self.video:
            return part
        whole = np.full((*self.video, *part.shape[2:]), around, part.dtype)
        self.crop(whole)[:] = part
        return whole
