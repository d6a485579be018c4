"""A picture that holds still on something: where every frame lies when that does not move.

The motion of tracked points is fitted by a model, frame by frame, against the places where they are
to stay. Letters: N points, T frames, H x W the size of a frame. Positions are pixels of the
original video.
"""

from collections.abc import Callable, Mapping
from dataclasses import dataclass, replace

import cv2
import numpy as np
from scipy.interpolate import RBFInterpolator
from scipy.spatial import cKDTree

from omni.editing.camera_path import smooth_path
from omni.editing.motion_models import MIN_POINTS, NUM_ITERATIONS
from omni.errors import OmniError
from omni.geometry.coords import inside, length, pixel_centers, transform_points
from omni.geometry.covariance import decompose_covariance, propagate_covariance
from omni.geometry.splines import piecewise_linear
from omni.io.images.levels import saturate_cast
from omni.io.tracks.api import Tracks

__all__ = ["Transforms", "sample_image"]

MIN_SPLINE_SMOOTHING = 1.0
"""Of the spline through bends that are smooth already: two points may rest in one place, and no
spline passes through both exactly."""

FADE_SIGMA_SPACINGS, MIN_FADE_RATIO = 6.0, 0.7
"""Width over which a bend fades beside the points, in usual distances between them, and at least in
lengths of the largest bend: a Gaussian is as steep as 0.61 over its width, and a narrower one would
fold the picture."""

SPLINE_STEP_PX = 8
"""Distance of the pixels at which a warp is evaluated; between them it is interpolated."""


@dataclass(frozen=True)
class Transforms:
    """Maps of every frame to the picture that holds still.

    Attributes:
        matrices: (T, 3, 3) of pixels of each frame to those of the frame that is kept.
        views: (T, 3, 3) of the latter to what is shown, which may move calmly, or be cropped.
        anchors: (N, 2) places at which `bends` are known; none unless what holds still bends.
        bends: (N, T, 2) by how much each frame shows them beside the place that its matrix gives;
            NaN where it is not known.
        shots: (T,) shot of each frame. Every shot has its own reference frame.
    """

    matrices: np.ndarray
    views: np.ndarray
    anchors: np.ndarray
    displacements: np.ndarray
    shots: np.ndarray

    @classmethod
    def identity(cls, count: int) -> "Transforms":
        """Those of so many frames that leave everything where it is."""
        still = np.tile(np.eye(3), (count, 1, 1))
        return cls(still, still, np.empty((0, 2)), np.empty((0, count, 2)), np.zeros(count, int))

    @classmethod
    def join(cls, parts: Mapping[int, "Transforms"], shots: np.ndarray) -> "Transforms":
        """Combine the transforms of individual shots, given the (T,) shot of each frame."""
        matrices, views = np.tile(np.eye(3), (2, len(shots), 1, 1))
        bends = []
        for shot, part in parts.items():
            matrices[shots == shot], views[shots == shot] = part.matrices, part.views
            bends.append(np.full((len(part.anchors), len(shots), 2), np.nan))
            bends[-1][:, shots == shot] = part.displacements
        anchors = np.concatenate([part.anchors for part in parts.values()])
        return cls(matrices, views, anchors, np.concatenate(bends), shots)

    @property
    def output_matrices(self) -> np.ndarray:
        """(T, 3, 3) maps of pixels of every frame to those that are shown, without bends."""
        return self.views @ self.matrices

    def apply(self, xy: np.ndarray, times: np.ndarray | None = None) -> np.ndarray:
        """Positions (..., M, 2) at times (M,) in frames, default all of them, in the picture."""
        times = np.arange(len(self.matrices)) if times is None else np.asarray(times, np.float64)
        frames = np.arange(len(self.shots))
        spans_cut = np.isin(np.floor(times), np.flatnonzero(np.diff(self.shots)))
        times = np.where(spans_cut, np.rint(times), times)
        matrices, views = (
            piecewise_linear(times, frames, each.reshape(-1, 9)).reshape(-1, 3, 3)
            for each in (self.matrices, self.views)
        )
        still = transform_points(matrices, xy)
        if len(self.anchors):
            bendings = [self._fit_displacement_field(t) for t in np.rint(times).astype(int)]
            for _ in range(NUM_ITERATIONS):  # a bend is known by where it ends
                bent = [bending(still[..., k, :]) for k, bending in enumerate(bendings)]
                still = transform_points(matrices, xy - np.stack(bent, -2))
        return transform_points(views, still)

    def apply_to_tracks(self, tracks: Tracks) -> Tracks:
        """Tracks in the picture. Their error ellipses turn and grow with it; how far the maps
        themselves are off is not known, and not added.
        """
        xy, times = tracks.tracks.astype(np.float64), tracks.timeline.times
        errors = propagate_covariance(lambda at: self.apply(at, times), xy, tracks.covariance)
        sigma, aspect, correlation = decompose_covariance(errors).astype(np.float32)
        still = self.apply(xy, times).astype(np.float32)
        return replace(tracks, tracks=still, sigma=sigma, aspect=aspect, correlation=correlation)

    def compute_source_xy(self, t: int, size: tuple[int, int]) -> np.ndarray:
        """(H, W, 2) where frame t has each pixel of the picture."""
        inverse = np.linalg.inv(self.views[t] @ self.matrices[t])
        found = cv2.perspectiveTransform(pixel_centers(size).astype(np.float64), inverse)
        if len(self.anchors):
            coarse = transform_points(
                np.linalg.inv(self.views[t]), pixel_centers(size, SPLINE_STEP_PX)
            )
            found += _upsample(self._fit_displacement_field(t)(coarse).astype(np.float32), size)
        return found

    def warp_frame(self, t: int, frame: np.ndarray) -> tuple[np.ndarray, np.ndarray]:
        """Frame t (H, W, C) as it is shown, black where it shows nothing, and where (H, W) bool it
        does.
        """
        places = self.compute_source_xy(t, frame.shape[:2])
        picture, seen = sample_image(frame, places)
        return saturate_cast(np.where(seen[..., None], picture, 0), frame.dtype), seen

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
            kept = min(
                distance[~inside(self.compute_source_xy(t, size), size)].min(initial=1)
                for t in frames
            )
            if kept < 0.1:
                raise OmniError(
                    f"cannot crop: the {len(frames)} frames of shot {shot + 1} hardly overlap; "
                    "omit --crop, or follow the camera with --smooth"
                )
            zoom = np.diag([1 / kept, 1 / kept, 1])
            zoom[:2, 2] = center * (1 - 1 / kept)
            views[frames] = zoom @ views[frames]
        return replace(self, views=views)

    def _fit_displacement_field(self, t: int) -> Callable[[np.ndarray], np.ndarray]:
        """A function that tells how far frame t shows places (..., 2) from where its matrix does.

        Source: thin-plate splines (Bookstein, 1989).
        """
        known = np.isfinite(self.displacements[:, t, 0])
        anchors, bends = self.anchors[known], self.displacements[known, t]
        if len(anchors) < MIN_POINTS["warp"]:
            return np.zeros_like
        spline, tree = (
            RBFInterpolator(anchors, bends, smoothing=MIN_SPLINE_SMOOTHING),
            cKDTree(anchors),
        )
        usual = float(np.median(np.asarray(tree.query(anchors, 2)[0])[:, 1]))
        width = max(FADE_SIGMA_SPACINGS * usual, MIN_FADE_RATIO * float(length(bends).max()))

        def bent(xy: np.ndarray) -> np.ndarray:
            points = xy.reshape(-1, 2)
            beside = np.asarray(tree.query(points)[0]) / width
            found = spline(points).clip(bends.min(0), bends.max(0))  # it grows beyond the points
            return (np.exp(-0.5 * beside[:, None] ** 2) * found).reshape(xy.shape)

        return bent


def sample_image(picture: np.ndarray, places: np.ndarray) -> tuple[np.ndarray, np.ndarray]:
    """What a picture shows at places (H, W, 2), float32, and where (H, W) it shows something."""
    x, y = np.moveaxis(places.astype(np.float32) - np.float32(0.5), -1, 0)
    found = cv2.remap(picture, x, y, cv2.INTER_CUBIC, borderMode=cv2.BORDER_REPLICATE)
    return found.astype(np.float32), inside(places, picture.shape[:2])


def _upsample(values: np.ndarray, size: tuple[int, int]) -> np.ndarray:
    """Values (r, c, 2) at every STEP-th pixel centre, at all pixels of a size."""
    rows, columns = (
        (np.arange(side, dtype=np.float32) + 0.5) / SPLINE_STEP_PX - 0.5 for side in size
    )
    x, y = np.meshgrid(columns, rows)
    return cv2.remap(values, x, y, cv2.INTER_LINEAR, borderMode=cv2.BORDER_REPLICATE)
