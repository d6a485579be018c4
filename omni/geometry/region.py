"""The processed region of a video."""

from dataclasses import dataclass

import numpy as np

from omni.geometry.coords import Array, constant_like, grid_queries, inside, rescale

__all__ = ["Region"]


@dataclass(frozen=True)
class Region:
    """The crop of the video that is processed, and the size to which it is resized.

    Converts between original pixels, which all public results use, and processing pixels.

    Attributes:
        video: (H, W) of the original frames.
        corner: (x, y) of the crop's top-left corner in original pixels.
        extent: (H', W') of the crop in original pixels.
        size: (h, w) of the crop after resizing.

    >>> region = Region((1080, 1920), (800, 400), (200, 300), (100, 150))
    >>> region.to_processing(np.array([900.0, 500.0])).tolist()
    [50.0, 50.0]
    >>> region.make_queries(7, np.array([[50.0, 50.0]])).tolist()
    [[7.0, 500.0, 900.0]]
    """

    video: tuple[int, int]
    corner: tuple[int, int]
    extent: tuple[int, int]
    size: tuple[int, int]

    @property
    def scale(self) -> float:
        """Processing pixels per original pixel."""
        return self.size[0] / self.extent[0]

    def to_processing(self, xy: Array) -> Array:
        """Convert positions (..., 2) from original pixels to processing pixels."""
        return rescale(xy - constant_like(xy, self.corner), self.extent, self.size)

    def to_original(self, xy: Array) -> Array:
        """Convert positions (..., 2) from processing pixels to original pixels."""
        return rescale(xy, self.size, self.extent) + constant_like(xy, self.corner)

    def query_positions(self, queries: np.ndarray) -> np.ndarray:
        """Convert queries (N, 3) as (t, y, x) to float32 (x, y) in processing pixels, (N, 2)."""
        return self.to_processing(queries[:, :0:-1]).astype(np.float32)

    def make_queries(self, frame: float, xy: np.ndarray) -> np.ndarray:
        """Convert positions (N, 2) in processing pixels to (t, y, x) queries (N, 3) in `frame`."""
        return np.insert(self.to_original(xy)[:, ::-1], 0, frame, axis=1).astype(np.float32)

    def contains(self, xy: np.ndarray) -> np.ndarray:
        """Test whether positions (..., 2) in original pixels are in the region or on its edge."""
        return inside(xy - constant_like(xy, self.corner), self.extent)

    def grid_queries(self, frame: float, stride: int) -> np.ndarray:
        """Return queries (N, 3) on a grid over the region, `stride` original pixels apart."""
        shift = np.array((0, *self.corner[::-1]), np.float32)
        return grid_queries(self.extent, frame, stride) + shift

    def crop(self, image: np.ndarray) -> np.ndarray:
        """Return a view (H', W', ...) of the region in a full frame (H, W, ...)."""
        x, y = self.corner
        height, width = self.extent
        return image[y : y + height, x : x + width]

    def paste(self, crop: np.ndarray, fill_value: float = 0) -> np.ndarray:
        """Place a crop (H', W', ...) in a full frame (H, W, ...) filled with `fill_value`."""
        if self.extent == self.video:
            return crop
        image = np.full((*self.video, *crop.shape[2:]), fill_value, crop.dtype)
        self.crop(image)[:] = crop
        return image
