"""The video's global motion applied and undone: frames to one stabilised plane and back.

Raster pixels of the processing resolution. Letters: N points, T frames, M times.
"""

from functools import cached_property

import numpy as np
import torch

from omni.geometry.coords import denormalize, normalize
from omni.geometry.frame_weights import frame_weights
from omni.geometry.splines import catmull_rom_weights, evaluate_spline

__all__ = ["GlobalAffineMotion"]


class GlobalAffineMotion:
    """Per-frame affine maps from each frame to one stabilised plane.

    Args:
        maps: (T, 2, 3) in normalised coordinates, see `omni.preprocess.global_motion.estimate_global_motion`.
        size: (h, w) processing size.
    """

    def __init__(self, maps: np.ndarray, size: tuple[int, int]):
        self.maps, self.size = maps.astype(np.float64), size

    @cached_property
    def weights(self) -> np.ndarray:
        """(T,) 1 for frames in which the camera moves, less in its pauses; see `frame_weights`."""
        corners, maps = np.array([[-1, 1, -1, 1], [-1, -1, 1, 1], [1, 1, 1, 1]]), _square(self.maps)
        # From each frame to the next: in the plane, frames shrink while the camera goes forward.
        steps = np.linalg.solve(maps, np.concatenate([maps[:1], maps[:-1]])) @ corners - corners
        return frame_weights(denormalize(steps[:, :2].mT.cumsum(0), self.size), self.size)

    def subset(self, frames: slice) -> "GlobalAffineMotion":
        """The motion in consecutive frames, on the plane of the one in their middle."""
        maps = _square(self.maps[frames])
        return GlobalAffineMotion(np.linalg.solve(maps[len(maps) // 2], maps)[:, :2], self.size)

    def stabilize(self, xy: np.ndarray, start: int = 0) -> np.ndarray:
        """Positions `(N, M, 2)` in consecutive frames from `start`, on the stabilised plane."""
        return self._mapped(xy, self.maps[start : start + xy.shape[1]])

    def restore(self, xy: np.ndarray, times: np.ndarray) -> np.ndarray:
        """Positions `(N, M, 2)` on the stabilised plane, in the frames of `(M,)` real times."""
        moments = torch.as_tensor(np.asarray(times, np.float64))
        weights = catmull_rom_weights(moments, len(self.maps))
        maps = evaluate_spline(torch.from_numpy(self.maps), *weights).numpy()
        return self._mapped(xy, np.linalg.inv(_square(maps))[:, :2]).astype(np.float32)

    def maps_to(self, frame: int, corner: tuple[int, int], extent: tuple[int, int]) -> np.ndarray:
        """Maps `(T, 2, 3)` of pixels of every frame to where `frame` shows the same background.

        Args:
            frame: counted from 0.
            region: that the motion was found in; the pixels are those of its video.
        """
        (height, width), (x, y) = extent, corner
        unit = np.array(
            [[2 / width, 0, -1 - 2 * x / width], [0, 2 / height, -1 - 2 * y / height], [0, 0, 1]]
        )
        maps = _square(self.maps)
        return (np.linalg.inv(unit) @ np.linalg.inv(maps[frame]) @ maps @ unit)[:, :2]

    def propagate_offsets(self, offset: np.ndarray, frames: np.ndarray) -> np.ndarray:
        """Offsets `(N, C, 2)` between points of `frames` (N,) in every frame, `(N, T, C, 2)`
        pixels.

        They are constant in the stabilised plane.
        """
        pixels, linear = np.array([self.size[1], self.size[0]]) / 2, self.maps[:, :, :2]
        plane = np.einsum("nij,ncj->nci", linear[frames] / pixels, offset).astype(np.float32)
        back = (pixels[:, None] * np.linalg.inv(linear)).astype(np.float32)
        return np.einsum("tij,ncj->ntci", back, plane)

    def _mapped(self, xy: np.ndarray, maps: np.ndarray) -> np.ndarray:
        x, y = np.moveaxis(normalize(np.asarray(xy, np.float64), self.size), -1, 0)
        moved = [a * x + b * y + c for a, b, c in maps.transpose(1, 2, 0)]
        return denormalize(np.stack(moved, -1), self.size)


def _square(maps: np.ndarray) -> np.ndarray:
    """Affine maps (T, 2, 3) as matrices (T, 3, 3) that can be multiplied and inverted."""
    return np.concatenate([maps, np.tile([[[0.0, 0.0, 1.0]]], (len(maps), 1, 1))], axis=1)
