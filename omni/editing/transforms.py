"""Per-frame stabilizing transforms and their application to points, tracks and images.

An anchor is a tracked point that serves as a control point of the non-rigid warp's spline.

Shapes: N points, T frames, H x W frame size. Positions are in original pixels.
"""

from collections.abc import Callable, Mapping
from dataclasses import dataclass, replace

import cv2
import numpy as np
from scipy.spatial import cKDTree

from omni.editing.camera_path import smooth_path
from omni.editing.motion_models import MIN_POINTS, NUM_ITERATIONS
from omni.errors import OmniError
from omni.geometry.coords import inside, length, pixel_centers, remap_image, transform_points
from omni.geometry.covariance import decompose_covariance, propagate_covariance
from omni.geometry.splines import piecewise_linear
from omni.io.images.levels import saturate_cast
from omni.io.tracks.api import Tracks

__all__ = ["Transforms", "sample_image"]

MIN_SPLINE_SMOOTHING = 1.0
"""Regularization that keeps the spline solvable when two anchors coincide."""

FADE_SIGMA_SPACINGS = 6.0
"""Gaussian sigma with which displacement fades away from the anchors, in anchor spacings."""

MIN_FADE_RATIO = 0.7
"""Minimum ratio of the fade sigma to the largest displacement. The peak gradient of a Gaussian
is 0.61 / sigma, so a narrower fade would fold the image."""

SPLINE_STEP_PX = 8
"""Spacing of the grid on which the spline is evaluated before bilinear upsampling."""


@dataclass(frozen=True)
class Transforms:
    """Transforms from each video frame to the stabilized output.

    Attributes:
        matrices: (T, 3, 3) homographies from each frame to the reference frame.
        views: (T, 3, 3) homographies from the reference frame to the output. They hold the smoothed
            camera path and the crop.
        anchors: (N, 2) spline control points in the reference frame. Empty unless the model is
            `warp`.
        displacements: (N, T, 2) offsets of the anchors in each frame from the positions that
            `matrices` predict; NaN where unknown.
        shots: (T,) shot of each frame. Every shot has its own reference frame.
    """

    matrices: np.ndarray
    views: np.ndarray
    anchors: np.ndarray
    displacements: np.ndarray
    shots: np.ndarray

    @classmethod
    def identity(cls, count: int) -> "Transforms":
        """Create identity transforms for `count` frames."""
        eye = np.tile(np.eye(3), (count, 1, 1))
        return cls(eye, eye, np.empty((0, 2)), np.empty((0, count, 2)), np.zeros(count, int))

    @classmethod
    def join(cls, parts: Mapping[int, "Transforms"], shots: np.ndarray) -> "Transforms":
        """Combine the transforms of individual shots, given the (T,) shot of each frame."""
        matrices, views = np.tile(np.eye(3), (2, len(shots), 1, 1))
        displacements = []
        for shot, part in parts.items():
            matrices[shots == shot], views[shots == shot] = part.matrices, part.views
            displacements.append(np.full((len(part.anchors), len(shots), 2), np.nan))
            displacements[-1][:, shots == shot] = part.displacements
        anchors = np.concatenate([part.anchors for part in parts.values()])
        return cls(matrices, views, anchors, np.concatenate(displacements), shots)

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
        times = np.arange(len(self.matrices)) if times is None else np.asarray(times, np.float64)
        frames = np.arange(len(self.shots))
        spans_cut = np.isin(np.floor(times), np.flatnonzero(np.diff(self.shots)))
        times = np.where(spans_cut, np.rint(times), times)
        matrices, views = (
            piecewise_linear(times, frames, stack.reshape(-1, 9)).reshape(-1, 3, 3)
            for stack in (self.matrices, self.views)
        )
        stabilized = transform_points(matrices, xy)
        if len(self.anchors):
            fields = [self._fit_displacement_field(t) for t in np.rint(times).astype(int)]
            for _ in range(NUM_ITERATIONS):  # invert the displacement by fixed-point iteration
                offsets = [field(stabilized[..., k, :]) for k, field in enumerate(fields)]
                stabilized = transform_points(matrices, xy - np.stack(offsets, -2))
        return transform_points(views, stabilized)

    def apply_to_tracks(self, tracks: Tracks) -> Tracks:
        """Map tracks and their error ellipses to the stabilized output.

        The uncertainty of the transforms themselves is not included.
        """
        xy, times = tracks.tracks.astype(np.float64), tracks.timeline.times
        covariances = propagate_covariance(
            lambda points: self.apply(points, times), xy, tracks.covariance
        )
        sigma, aspect, correlation = decompose_covariance(covariances).astype(np.float32)
        stabilized = self.apply(xy, times).astype(np.float32)
        return replace(
            tracks, tracks=stabilized, sigma=sigma, aspect=aspect, correlation=correlation
        )

    def compute_source_xy(self, t: int, size: tuple[int, int]) -> np.ndarray:
        """Return the (H, W, 2) position in frame `t` of each pixel of an (H, W) output."""
        inverse = np.linalg.inv(self.views[t] @ self.matrices[t])
        source_xy = cv2.perspectiveTransform(pixel_centers(size).astype(np.float64), inverse)
        if len(self.anchors):
            coarse = transform_points(
                np.linalg.inv(self.views[t]), pixel_centers(size, SPLINE_STEP_PX)
            )
            source_xy += _upsample(self._fit_displacement_field(t)(coarse).astype(np.float32), size)
        return source_xy

    def warp_frame(self, t: int, frame: np.ndarray) -> tuple[np.ndarray, np.ndarray]:
        """Stabilize the (H, W, C) image of frame `t`, leaving uncovered borders black.

        Returns:
            The warped image and an (H, W) bool mask of the covered pixels.
        """
        source_xy = self.compute_source_xy(t, frame.shape[:2])
        image, covered = sample_image(frame, source_xy)
        return saturate_cast(np.where(covered[..., None], image, 0), frame.dtype), covered

    def smooth(
        self, frames: float, size: tuple[int, int], times: np.ndarray | None = None
    ) -> "Transforms":
        """Return transforms that follow a smoothed camera path between cuts.

        Args:
            frames: Smoothing window in frames: twice the standard deviation of a Gaussian.
            size: (H, W) of a frame.
            times: (T,) timestamps in nominal frame periods. Defaults to a constant frame rate.
        """
        indices, center = np.arange(len(self.shots)), np.divide(size[::-1], 2)
        times = indices if times is None else times
        parts = np.split(indices, np.flatnonzero(np.diff(self.shots)) + 1)
        paths = [smooth_path(self.matrices[at], times[at], frames / 2, center) for at in parts]
        return replace(self, views=np.linalg.inv(np.concatenate(paths)))

    def crop(self, size: tuple[int, int]) -> "Transforms":
        """Return transforms that enlarge each shot until no border shows in frames of size (H, W).

        Raises:
            OmniError: Less than a tenth of the width would remain.
        """
        center, views = np.divide(size[::-1], 2), self.views.copy()
        distance = ((np.abs(pixel_centers(size) - center) - 1) / center).max(-1)
        for shot in np.unique(self.shots):
            frames = np.flatnonzero(self.shots == shot).tolist()
            crop_fraction = min(
                distance[~inside(self.compute_source_xy(t, size), size)].min(initial=1)
                for t in frames
            )
            if crop_fraction < 0.1:
                raise OmniError(
                    f"cannot crop: the {len(frames)} frames of shot {shot + 1} hardly overlap; "
                    "omit --crop, or follow the camera with --smooth"
                )
            zoom = np.diag([1 / crop_fraction, 1 / crop_fraction, 1])
            zoom[:2, 2] = center * (1 - 1 / crop_fraction)
            views[frames] = zoom @ views[frames]
        return replace(self, views=views)

    def _fit_displacement_field(self, t: int) -> Callable[[np.ndarray], np.ndarray]:
        """Fit a function from (..., 2) reference positions to their displacement in frame `t`.

        Source: thin-plate splines (Bookstein, 1989).
        """
        known = np.isfinite(self.displacements[:, t, 0])
        anchors, displacements = self.anchors[known], self.displacements[known, t]
        if len(anchors) < MIN_POINTS["warp"]:
            return np.zeros_like
        from scipy.interpolate import RBFInterpolator  # slow to import, and rarely needed

        spline = RBFInterpolator(anchors, displacements, smoothing=MIN_SPLINE_SMOOTHING)
        tree = cKDTree(anchors)
        spacing = float(np.median(np.asarray(tree.query(anchors, 2)[0])[:, 1]))
        fade_sigma = max(
            FADE_SIGMA_SPACINGS * spacing, MIN_FADE_RATIO * float(length(displacements).max())
        )

        def interpolate_displacements(xy: np.ndarray) -> np.ndarray:
            """Interpolate displacements, fading them out far from the control points."""
            points = xy.reshape(-1, 2)
            distance = np.asarray(tree.query(points)[0]) / fade_sigma
            # Clip because the spline diverges outside the anchors.
            offsets = spline(points).clip(displacements.min(0), displacements.max(0))
            return (np.exp(-0.5 * distance[:, None] ** 2) * offsets).reshape(xy.shape)

        return interpolate_displacements


def sample_image(image: np.ndarray, source_xy: np.ndarray) -> tuple[np.ndarray, np.ndarray]:
    """Sample an image bicubically at (H, W, 2) positions in pixels.

    Returns:
        The float32 samples and an (H, W) bool mask of the positions inside the image.
    """
    samples = remap_image(image, source_xy, interpolation=cv2.INTER_CUBIC)
    return samples.astype(np.float32), inside(source_xy, image.shape[:2])


def _upsample(values: np.ndarray, size: tuple[int, int]) -> np.ndarray:
    """Upsample a grid with spacing `SPLINE_STEP_PX` to every pixel of an (H, W) image."""
    return remap_image(values, pixel_centers(size) / SPLINE_STEP_PX)
