"""Global affine motion between the frames and a common stabilized plane.

Positions are in processing pixels. Shapes: N points, T frames, M times.
"""

import numpy as np
import torch

from omni.geometry.coords import denormalize, normalize
from omni.geometry.frame_weights import frame_weights
from omni.geometry.splines import catmull_rom_weights, evaluate_spline
from omni.runtime.threads import locked_property

__all__ = ["GlobalAffineMotion"]


class GlobalAffineMotion:
    """Affine transforms from each frame to a plane on which the background is stationary.

    Args:
        maps: (T, 2, 3) transforms in normalized coordinates; see `omni.preprocess.global_motion`.
        size: (h, w) processing size.
    """

    def __init__(self, maps: np.ndarray, size: tuple[int, int]):
        self.maps = maps.astype(np.float64)
        self.size = size

    @locked_property
    def weights(self) -> np.ndarray:
        """Frame weights (T,): 1 while the camera moves, less in pauses; see `frame_weights`."""
        corners = np.array([[-1, 1, -1, 1], [-1, -1, 1, 1], [1, 1, 1, 1]])
        maps = _to_homogeneous(self.maps)
        # Use frame-to-frame motion, because frames shrink on the plane as the camera advances.
        steps = np.linalg.solve(maps, np.concatenate([maps[:1], maps[:-1]])) @ corners - corners
        return frame_weights(denormalize(steps[:, :2].mT.cumsum(0), self.size), self.size)

    def stabilize(self, xy: np.ndarray, start: int = 0) -> np.ndarray:
        """Map positions (N, M, 2) in the M frames from `start` onto the stabilized plane."""
        return self._apply_maps(xy, self.maps[start : start + xy.shape[1]])

    def restore(self, xy: np.ndarray, times: np.ndarray) -> np.ndarray:
        """Map stabilized positions (N, M, 2) into the frames at fractional `times` (M,)."""
        time_tensor = torch.as_tensor(np.asarray(times, np.float64))
        weights = catmull_rom_weights(time_tensor, len(self.maps))
        maps = evaluate_spline(torch.from_numpy(self.maps), *weights).numpy()
        return self._apply_maps(xy, np.linalg.inv(_to_homogeneous(maps))[:, :2]).astype(np.float32)

    def carry(self, xy: np.ndarray, starts: np.ndarray, times: np.ndarray) -> np.ndarray:
        """Return the paths (N, M, 2) at times (M,) of static points (N, 2) in frames (N,)."""
        on_plane = self._apply_maps(xy[None], self.maps[starts])
        return self.restore(on_plane.swapaxes(0, 1), times)

    def maps_to(self, frame: int, corner: tuple[int, int], extent: tuple[int, int]) -> np.ndarray:
        """Return transforms (T, 2, 3) in original pixels that align each frame with `frame`.

        Args:
            frame: Index of the reference frame.
            corner: (x, y) of the processed region's top-left corner in original pixels.
            extent: Height and width of the processed region in original pixels.
        """
        height, width = extent
        x, y = corner
        to_normalized = np.array(
            [[2 / width, 0, -1 - 2 * x / width], [0, 2 / height, -1 - 2 * y / height], [0, 0, 1]]
        )
        maps = _to_homogeneous(self.maps)
        return (np.linalg.inv(to_normalized) @ np.linalg.inv(maps[frame]) @ maps @ to_normalized)[
            :, :2
        ]

    def jacobians(self, frames: np.ndarray) -> np.ndarray:
        """Return the float32 linear maps (N, T, 2, 2) of offsets from frames (N,) to all frames."""
        to_plane = self.maps[:, :, :2] / self.size[::-1]
        return (np.linalg.inv(to_plane) @ to_plane[frames, None]).astype(np.float32)

    def _apply_maps(self, xy: np.ndarray, maps: np.ndarray) -> np.ndarray:
        x, y = np.moveaxis(normalize(np.asarray(xy, np.float64), self.size), -1, 0)
        moved = [a * x + b * y + c for a, b, c in maps.transpose(1, 2, 0)]
        return denormalize(np.stack(moved, -1), self.size)


def _to_homogeneous(maps: np.ndarray) -> np.ndarray:
    """Extend affine transforms (T, 2, 3) to homogeneous matrices (T, 3, 3)."""
    return np.concatenate([maps, np.tile([[[0.0, 0.0, 1.0]]], (len(maps), 1, 1))], axis=1)
