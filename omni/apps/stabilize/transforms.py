"""Per-frame stabilizing transforms and their application to points, tracks and images.

Shapes: N anchors, T frames, H x W frame size. Positions are in original pixels.
"""

from collections.abc import Callable, Mapping
from dataclasses import dataclass, replace

import cv2
import numpy as np

from omni.apps.shared.camera.alignment import Alignment
from omni.apps.shared.camera.motion_models import NUM_ITERATIONS, compose_path, decompose_path
from omni.apps.stabilize.nonrigid import fit_displacement_field
from omni.errors import OmniError
from omni.geometry.coords import inside, pixel_centers, remap_image, transform_points
from omni.io.images.levels import saturate_cast
from omni.runtime.arguments import validate_arguments

__all__ = ["Transforms", "sample_image"]

SPLINE_STEP_PX = 8
"""Spacing of the grid on which the spline is evaluated before bilinear upsampling."""

MAX_CANVAS = 25
"""Largest area of an expanded output, in frames."""


@dataclass(frozen=True)
class Transforms(Alignment):
    """Transforms from each video frame to the stabilized output.

    Attributes:
        matrices: (T, 3, 3) homographies from each frame to the reference frame.
        shots: (T,) shot of each frame. Every shot has its own reference frame.
        views: (T, 3, 3) homographies from the reference frame to the output. They hold the smoothed
            camera path and the crop.
        anchors: (N, 2) spline control points in the reference frame. Empty unless the model is
            `warp`.
        displacements: (N, T, 2) offsets of the anchors in each frame from the positions that
            `matrices` predict; NaN where unknown.
        canvas: (H, W) of the output, unless it is that of the video; see `expand`.
    """

    views: np.ndarray
    anchors: np.ndarray
    displacements: np.ndarray
    canvas: tuple[int, int] | None = None

    @classmethod
    def identity(cls, count: int) -> Transforms:
        """Create identity transforms for `count` frames."""
        return cls.join({}, np.zeros(count, int))

    @classmethod
    def join(cls, parts: Mapping[int, Transforms], shots: np.ndarray) -> Transforms:
        """Combine the transforms of individual shots, given the (T,) shot of each frame.

        Shots that are missing from `parts` get the identity.
        """
        matrices, views = np.tile(np.eye(3), (2, len(shots), 1, 1))
        anchors = [np.empty((0, 2))]
        displacements = [np.empty((0, len(shots), 2))]
        for shot, part in parts.items():
            matrices[shots == shot] = part.matrices
            views[shots == shot] = part.views
            anchors.append(part.anchors)
            displacements.append(np.full((len(part.anchors), len(shots), 2), np.nan))
            displacements[-1][:, shots == shot] = part.displacements
        return cls(matrices, shots, views, np.concatenate(anchors), np.concatenate(displacements))

    @property
    def output_matrices(self) -> np.ndarray:
        """The (T, 3, 3) homographies from each frame to the output, without the non-rigid part."""
        return self.views @ self.matrices

    def apply(self, xy: np.ndarray, times: np.ndarray | None = None) -> np.ndarray:
        """Map positions from the video to the stabilized output.

        Args:
            xy: (..., M, 2) positions in pixels.
            times: (M,) frame indices, which may be fractional. Defaults to all frames.

        Returns:
            (..., M, 2) stabilized positions in pixels.
        """
        matrices = self._interpolate(self.matrices, times)
        stabilized = transform_points(matrices, xy)
        if len(self.anchors):
            frames = np.arange(len(self.shots)) if times is None else np.rint(times).astype(int)
            fields = [self._fit_displacement_field(t) for t in frames.tolist()]
            for _ in range(NUM_ITERATIONS):  # invert the displacement by fixed-point iteration
                offsets = [field(stabilized[..., k, :]) for k, field in enumerate(fields)]
                stabilized = transform_points(matrices, xy - np.stack(offsets, -2))
        return transform_points(self._interpolate(self.views, times), stabilized)

    def compute_source_xy(self, t: int, size: tuple[int, int]) -> np.ndarray:
        """Return the position (..., 2) of each output pixel in frame `t`, of `size` (H, W)."""
        size = self.canvas or size
        inverse = np.linalg.inv(self.views[t] @ self.matrices[t])
        source_xy = cv2.perspectiveTransform(pixel_centers(size).astype(np.float64), inverse)
        if len(self.anchors):
            grid = pixel_centers(size, SPLINE_STEP_PX)
            coarse = transform_points(np.linalg.inv(self.views[t]), grid)
            displacements = self._fit_displacement_field(t)(coarse).astype(np.float32)
            source_xy += remap_image(displacements, pixel_centers(size) / SPLINE_STEP_PX)
        return source_xy

    def warp_frame(self, t: int, frame: np.ndarray) -> tuple[np.ndarray, np.ndarray]:
        """Stabilize the (H, W, C) image of frame `t`, leaving uncovered borders black.

        Returns:
            The warped image and an (H, W) bool mask of the covered pixels.
        """
        source_xy = self.compute_source_xy(t, frame.shape[:2])
        image = sample_image(frame, source_xy)
        covered = inside(source_xy, frame.shape[:2])
        return saturate_cast(np.where(covered[..., None], image, 0), frame.dtype), covered

    @validate_arguments
    def smooth(
        self, frames: float, size: tuple[int, int], *, times: np.ndarray | None = None
    ) -> Transforms:
        """Return transforms that follow a smoothed camera path between cuts.

        Args:
            frames: Smoothing window in frames: twice the standard deviation of a Gaussian.
            size: (H, W) of a frame.
            times: (T,) timestamps in nominal frame periods. Defaults to a constant frame rate.

        Raises:
            OmniError: The window is not positive.
        """
        if frames <= 0:
            raise OmniError(f"the smoothing window is {frames:g} frames: use a positive number")
        indices = np.arange(len(self.shots))
        center = np.divide(size[::-1], 2)
        times = indices if times is None else times
        parts = np.split(indices, np.flatnonzero(np.diff(self.shots)) + 1)
        paths = [_smooth_path(self.matrices[at], times[at], frames / 2, center) for at in parts]
        return replace(self, views=np.linalg.inv(np.concatenate(paths)), canvas=None)

    @validate_arguments
    def crop(self, size: tuple[int, int]) -> Transforms:
        """Return transforms that enlarge each shot until no border shows in frames of size (H, W).

        Raises:
            OmniError: Less than a tenth of the width would remain.
        """
        center = np.divide((self.canvas or size)[::-1], 2)
        views = self.views.copy()
        distance = ((np.abs(pixel_centers(self.canvas or size) - center) - 1) / center).max(-1)
        for shot in np.unique(self.shots):
            frames = np.flatnonzero(self.shots == shot).tolist()
            borders = (~inside(self.compute_source_xy(t, size), size) for t in frames)
            crop_fraction = min(distance[border].min(initial=1) for border in borders)
            if crop_fraction < 0.1:
                raise OmniError(
                    f"cannot crop: the {len(frames)} frames of shot {shot + 1} hardly overlap; "
                    "omit --crop, or follow the camera with --smooth"
                )
            zoom = np.diag([1 / crop_fraction, 1 / crop_fraction, 1])
            zoom[:2, 2] = center * (1 - 1 / crop_fraction)
            views[frames] = zoom @ views[frames]
        return replace(self, views=views)

    @validate_arguments
    def expand(self, size: tuple[int, int]) -> Transforms:
        """Return transforms onto the smallest even `canvas` that holds every frame of size (H, W).

        Raises:
            OmniError: The canvas would be over 25 times as large as a frame.
        """
        height, width = size
        steps = np.linspace(0, 1, 9)  # a warp bends the edges
        outline = np.array([xy for k in steps for xy in ((k, 0), (k, 1), (0, k), (1, k))])
        outline = np.repeat(outline[:, None] * (width, height), len(self.shots), 1)
        xy = self.apply(outline).reshape(-1, 2).round(2)
        low = np.floor(xy.min(0))
        extent = 2 * np.ceil((xy.max(0) - low) / 2)
        depth = (outline * self.output_matrices[:, 2, :2]).sum(-1) + self.output_matrices[:, 2, 2]
        if np.ptp(np.sign(depth), axis=0).any() or not extent.prod() <= MAX_CANVAS * height * width:
            raise OmniError(
                f"the frames spread over more than {MAX_CANVAS} times their area: omit --expand, "
                "follow the camera with --smooth, or choose a --frame in the middle of the move"
            )
        shift = np.eye(3)
        shift[:2, 2] = -low
        return replace(self, views=shift @ self.views, canvas=(int(extent[1]), int(extent[0])))

    def _fit_displacement_field(self, t: int) -> Callable[[np.ndarray], np.ndarray]:
        return fit_displacement_field(self.anchors, self.displacements[:, t])


def sample_image(image: np.ndarray, source_xy: np.ndarray) -> np.ndarray:
    """Return float32 bicubic samples of an image at (H, W, 2) positions in pixels."""
    return remap_image(image, source_xy, interpolation=cv2.INTER_CUBIC).astype(np.float32)


def _smooth_path(
    matrices: np.ndarray, times: np.ndarray, sigma: float, pivot: np.ndarray
) -> np.ndarray:
    """Smooth (T, 3, 3) homographies by local linear regression (Cleveland, 1979).

    A steady pan, roll or zoom is preserved up to the first and last frame. The Gaussian weights
    have a `sigma` in the unit of the ascending `times` (T,). See `decompose_path` for the `pivot`.
    """
    parameters = decompose_path(matrices, pivot)
    smooth = np.empty_like(parameters)
    for t, time in enumerate(times):
        near = np.abs(times - time) <= 4 * sigma
        offsets = times[near] - time
        # Square root of the Gaussian weight, because least squares squares it.
        root = np.exp(-0.25 * (offsets / sigma) ** 2)[:, None]
        design = np.stack([np.ones_like(offsets), offsets], -1)
        # The intercept of the fitted line is its value at this frame's time.
        smooth[t] = np.linalg.lstsq(root * design, root * parameters[near], rcond=None)[0][0]
    return compose_path(smooth, pivot)
