"""Find pixels whose flow cannot be explained by a camera that moves through a static scene.

The flow of a static scene is a homography plus parallax along the epipolar lines. A pixel moves
independently if it leaves its epipolar line, or if it moves along that line much farther than the
parallax of the rest of the scene allows. The second test is needed because a camera that only
rotates has no epipole, so the fitted one follows the object.

Source: Irani and Anandan, A Unified Approach to Moving Object Detection in 2D and 3D Scenes, 1998.

Maps have the shape (r, c) of a reduced grid, and lengths are in the pixels of that grid.
"""

from collections import defaultdict
from collections.abc import Iterator
from dataclasses import dataclass

import cv2
import numpy as np

from omni.geometry.labels import dilate_square, erode_square, resize_nearest
from omni.preprocess.objects.regions import split_regions
from omni.storage.codec import CONSISTENCY_BY_CODE, decode_flow, upsample_map
from omni.storage.store import Store

__all__ = ["MAX_VELOCITY_DIFFERENCE", "MotionDetector", "MotionEvidence"]

GRID_SIDE_PX = 128
"""Short side of the grid, unless the frames are smaller."""

MIN_RESIDUAL_PX_BY_GAP = {1: 0.3, 4: 0.8}
"""Smallest residual that counts as motion, for each frame gap that is examined."""

MAX_STATIC_CAMERA_PX = 0.1
"""Largest motion of the dominant homography with a static camera."""

EPIPOLAR_MEDIANS = 8.0
"""Distance from the epipolar line that counts as motion, in multiples of the frame's median."""

PARALLAX_MEDIANS = 16.0
"""Distance from the homography that counts as motion, in multiples of the frame's median."""

MAX_CYCLE_ERROR_PX = 0.75
"""Largest forward-backward error of reliable flow."""

MAX_RELATIVE_CYCLE_ERROR = 0.25
"""That limit with a static camera, as a fraction of the displacement, if this is larger."""

MIN_COLOR_GAIN_LEVELS = 4.0
"""Margin by which the flow must match colors better than a static scene to confirm motion."""

MIN_CONFIRMED_FRACTION = 0.3
"""Part of a moving region that must be confirmed; other regions are errors of the flow."""

MIN_SCENE_PARALLAX_FRACTION = 0.05
"""Part of an occluder's speed that the static scene's parallax must reach to explain it."""

MAX_VELOCITY_DIFFERENCE = 0.5
"""Largest relative difference between velocities that count as alike."""

EDGE_GRAY_LEVELS = 20
"""Contrast within three pixels from which the image has an edge."""

_SAMPLE_SPACING_PX = 5
"""Spacing of the flow vectors to which the motion of the static scene is fitted."""

_MIN_SAMPLES = 32
"""Number of reliable flow vectors that a fit of the static scene needs."""


@dataclass(frozen=True)
class MotionEvidence:
    """Independent motion in one frame.

    Attributes:
        moving: (r, c) bool pixels whose flow contradicts a static scene.
        confirmed: (r, c) bool subset whose flow is also consistent and supported by the colors.
        decisive: (r, c) bool subset that is confirmed both forward and backward. It excludes slow
            drift from the epipolar lines, which also occurs where static edges cross in depth.
        velocity: (r, c, 2) flow per frame relative to the dominant homography.
        has_static_camera: Whether that homography is the identity. There is no parallax then, so
            all confirmed motion is decisive, such as that of the two ends of a plain object.
        one_sided: (r, c) bool pixels whose motion at least one flow confirms. It suffices
            for a mask that does not come from the flow, such as a cup about to pass behind another.
        smooth: (r, c) bool pixels that are not at an edge of the image.
        wanted: (r, c) bool pixels at which an object is worth seeking.
        wants_distinct: Whether distinct parts are too, which takes most of the search.
    """

    moving: np.ndarray
    confirmed: np.ndarray
    decisive: np.ndarray
    velocity: np.ndarray
    has_static_camera: bool = False
    one_sided: np.ndarray | np.bool_ = np.False_
    smooth: np.ndarray | np.bool_ = np.False_
    wanted: np.ndarray | np.bool_ = np.True_
    wants_distinct: bool = True

    def prominence(self, mask: np.ndarray) -> float:
        """Return the area that the moving part of a mask sweeps per frame: size times speed."""
        speed = np.hypot(*self.velocity[mask & self.moving].T)
        return float(speed.sum() / max(1, len(speed)) ** 0.5)

    def dominant_part(self, mask: np.ndarray) -> np.ndarray:
        """Return the part of an (r, c) mask that moves with about its median velocity."""
        if not mask.any():
            return mask
        median = np.median(self.velocity[mask], 0)
        difference = np.linalg.norm(self.velocity - median, axis=-1)
        return mask & (difference <= MAX_VELOCITY_DIFFERENCE * np.hypot(*median))

    def is_static_occluder(self, mask: np.ndarray) -> bool:
        """Return whether an (r, c) mask looks like a near pillar or trunk that the camera passes.

        Its base is outside the frame, so its parallax continues nowhere and counts as motion. It
        crosses the whole frame, and slides sideways along the parallax of the static scene.
        """
        crossed = [mask[0].any() and mask[-1].any(), mask[:, 0].any() and mask[:, -1].any()]
        if not any(crossed):
            return False
        static = self.velocity[~dilate_square(self.moving | mask, 3)]
        if not len(static):
            return False
        u, v = np.median(self.velocity[mask], 0)
        along, across = np.quantile(abs(static @ [[u, -v], [v, u]]), 0.95, axis=0)
        least = max(2 * across, MIN_SCENE_PARALLAX_FRACTION * (u * u + v * v))
        return bool(crossed[int(abs(v) > abs(u))] and along > least)


class MotionDetector:
    """Measure independent motion from the flows and consistency maps of a store.

    Attributes:
        size: (r, c) of the grid.
    """

    def __init__(self, store: Store):
        self._store = store
        self._scale = min(1.0, GRID_SIDE_PX / min(store.size))
        self.size = round(store.size[0] * self._scale), round(store.size[1] * self._scale)
        self._grid = np.dstack(list(np.indices(self.size, np.float32)[::-1]))
        self._pairs: dict[tuple[int, int], list[tuple[int, int]]] = defaultdict(list)
        for k, (source, target) in enumerate(store.pairs.tolist()):
            if (gap := abs(target - source)) in MIN_RESIDUAL_PX_BY_GAP:
                self._pairs[source, gap].append((k, target))

    def measure(self, t: int) -> MotionEvidence:
        """Combine the evidence of the flows that start in frame `t`."""
        moving, confirmed, decisive, one_sided = np.zeros((4, *self.size), bool)
        velocity = np.zeros_like(self._grid)
        has_static_camera = True
        for gap in MIN_RESIDUAL_PX_BY_GAP:
            measured = (self._measure_pair(k, t, target) for k, target in self._pairs[t, gap])
            pairs = [pair for pair in measured if pair is not None]
            one_sided |= np.any([pair.confirmed for pair in pairs], 0)
            if len(pairs) < (1 if gap == 1 else 2):
                continue
            # Background next to an object is occluded, and has wrong flow, in one direction only.
            agreed = np.logical_and.reduce([pair.moving for pair in pairs])
            if gap == 1:
                velocity = np.mean([pair.velocity for pair in pairs], 0)
            moving |= agreed
            confirmed |= agreed & np.logical_or.reduce([pair.confirmed for pair in pairs])
            decisive |= np.logical_and.reduce([pair.decisive for pair in pairs])
            has_static_camera &= all(pair.has_static_camera for pair in pairs)
        if has_static_camera:
            decisive = confirmed
        # What seems to move on a static surface is a shadow, or flow that an object drags along.
        # Its rim stays, without which a tail would be too thin to count.
        on_surface = resize_nearest(self._store.read_static_surfaces(t), self.size) > 0
        moving &= ~erode_square(on_surface, 2)
        kept = np.zeros_like(moving)
        for region in split_regions(dilate_square(erode_square(moving, 1), 1)):
            if confirmed[region].mean() >= MIN_CONFIRMED_FRACTION:
                kept |= region
        moving &= dilate_square(kept, 3)
        image = self._reduce(self._store.frames[t])
        contrast = cv2.morphologyEx(image, cv2.MORPH_GRADIENT, np.ones((3, 3), np.uint8)).max(-1)
        return MotionEvidence(
            moving,
            confirmed & moving,
            decisive & moving,
            velocity,
            has_static_camera,
            one_sided,
            smooth=contrast < EDGE_GRAY_LEVELS,
        )

    def measure_longest_pairs(self, t: int) -> Iterator[tuple[int, int, MotionEvidence]]:
        """Yield the index, the target and the raw evidence of a frame's longest examined flows."""
        by_gap = [self._pairs[t, gap] for gap in MIN_RESIDUAL_PX_BY_GAP]
        for k, target in next(filter(None, reversed(by_gap)), []):
            evidence = self._measure_pair(k, t, target)
            if evidence is not None:
                yield k, target, evidence

    def _measure_pair(self, k: int, source: int, target: int) -> MotionEvidence | None:
        """Examine flow `k`; return None if too little of it is reliable to fit a camera motion."""
        store = self._store
        gap = abs(target - source)
        flow = self._reduce(upsample_map(decode_flow(store.flow[k]), store.size))
        end = self._grid + flow * self._scale
        codes: np.ndarray = cv2.resize(
            store.consistency[k], self.size[::-1], interpolation=cv2.INTER_NEAREST
        )
        valid = CONSISTENCY_BY_CODE.valid[codes]
        cycle_error = CONSISTENCY_BY_CODE.error[codes] * self._scale
        reliable = valid & (cycle_error < MAX_CYCLE_ERROR_PX)
        fit = _fit_static_scene(self._grid, end, reliable)
        if fit is None:
            return None
        on_plane, on_line = fit
        images = [self._reduce(store.frames[t]) for t in (source, target)]
        flow_error = _measure_color_error(images, end)
        parallax = cv2.magnitude(*cv2.split(end - on_plane))
        deviation = cv2.magnitude(*cv2.split(end - on_line))
        off_plane = parallax > MIN_RESIDUAL_PX_BY_GAP[gap]
        off_line = deviation > MIN_RESIDUAL_PX_BY_GAP[gap]
        has_static_camera = bool(np.abs(on_plane - self._grid).max() < MAX_STATIC_CAMERA_PX)
        if has_static_camera:
            # Without parallax, all motion is independent, and a rough estimate of it suffices.
            reliable |= valid & (cycle_error < MAX_RELATIVE_CYCLE_ERROR * parallax)
        else:
            off_plane &= parallax > PARALLAX_MEDIANS * np.median(parallax[reliable])
            off_line &= deviation > EPIPOLAR_MEDIANS * np.median(deviation[reliable])
            for region in split_regions(off_plane):
                if off_line[region].mean() < 0.25 and _is_attached(region, parallax, reliable):
                    off_plane &= ~region
        moving = off_plane | off_line
        confirmed = np.zeros_like(valid)
        for static, outlier in (on_plane, off_plane), (on_line, off_line):
            static_error = _measure_color_error(images, static)
            confirmed |= outlier & (static_error > 1.5 * flow_error + MIN_COLOR_GAIN_LEVELS)
        # Inconsistent adjacent flow is typical of fast limbs; over longer gaps it occurs anywhere.
        moving &= valid if gap == 1 else reliable
        confirmed &= reliable
        decisive = confirmed if gap == 1 else confirmed & off_plane
        velocity = (end - on_plane) / (target - source)
        return MotionEvidence(moving, confirmed, decisive, velocity, has_static_camera)

    def _reduce(self, values: np.ndarray) -> np.ndarray:
        return cv2.resize(values, self.size[::-1], interpolation=cv2.INTER_AREA)


def _fit_static_scene(
    start: np.ndarray, end: np.ndarray, reliable: np.ndarray
) -> tuple[np.ndarray, np.ndarray] | None:
    """Predict where the pixels at `start` (r, c, 2) would go in a static scene.

    Returns:
        Their positions under the dominant homography and the points of their epipolar lines that
        are closest to `end`, or None if the fit fails.
    """
    sample = np.s_[::_SAMPLE_SPACING_PX, ::_SAMPLE_SPACING_PX]
    first = start[sample][reliable[sample]]
    second = end[sample][reliable[sample]]
    if len(first) < _MIN_SAMPLES:
        return None
    homography = cv2.findHomography(first, second, cv2.LMEDS)[0]
    if not isinstance(homography, np.ndarray):
        return None
    on_plane = cv2.perspectiveTransform(start, homography)
    on_line = on_plane
    fundamental = cv2.findFundamentalMat(first, second, cv2.FM_LMEDS)[0]
    if fundamental is not None:  # exactly planar motion is degenerate
        lines = cv2.computeCorrespondEpilines(start.reshape(-1, 2), 1, fundamental)
        a, b, c = lines.reshape(-1, 3).T.reshape(3, *reliable.shape)
        distance = a * end[..., 0] + b * end[..., 1] + c
        on_line = end - np.dstack([a * distance, b * distance])
    return on_plane, on_line


def _is_attached(region: np.ndarray, parallax: np.ndarray, reliable: np.ndarray) -> bool:
    """Return whether a region's parallax continues around it, as that of a static surface does."""
    around = parallax[dilate_square(region, 4) & ~dilate_square(region, 1) & reliable]
    return len(around) > 0 and bool(np.quantile(around, 0.75) > 0.25 * np.median(parallax[region]))


def _measure_color_error(images: list[np.ndarray], end: np.ndarray) -> np.ndarray:
    """Return the local mean difference (r, c) between the first image and the second at `end`."""
    x, y = cv2.split(end)
    warped = cv2.remap(images[1], x, y, cv2.INTER_LINEAR, borderMode=cv2.BORDER_REPLICATE)
    difference = cv2.cvtColor(cv2.absdiff(images[0], warped), cv2.COLOR_RGB2GRAY)
    return cv2.blur(difference.astype(np.float32), (5, 5))
