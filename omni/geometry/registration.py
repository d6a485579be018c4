"""Fit the motion of a rigid object to its masks and to tracks on it.

One view that shows the whole object serves as the template. It is registered to each other mask by
robust point-to-line ICP, in which the outline of an occluder is an outlier. Tracks give the start,
and what an outline cannot show, such as the rotation of a disk.

Source: Chen and Medioni, "Object Modelling by Registration of Multiple Range Images", 1992.

Shapes: T frames, N tracks, P outline points. Positions are in pixels. Internally, a position is the
complex number `x + iy`, so that a similarity is `z -> factor * z + offset`. The *size* of an object
is the square root of its area.
"""

from dataclasses import dataclass
from typing import NamedTuple

import cv2
import numpy as np
from scipy.spatial import cKDTree

from omni.geometry.coords import inside, locate_pixels
from omni.geometry.labels import dilate, touches_border
from omni.geometry.robust import geman_mcclure
from omni.geometry.subsampling import evenly_spaced_indices

__all__ = ["RigidMotion", "register_masks"]

MIN_AREA = 30
"""Number of pixels below which a mask has no usable outline."""

MIN_FRAMES = 3
"""Number of masks that can show an object to be rigid."""

TEMPLATE_QUANTILES = 0.7, 0.95
"""Ranks by area of the masks that are tried as the template. The largest masks may be wrong, but
they alone are whole if the object is occluded most of the time."""

MAX_POINTS = 160
"""Number of samples of an outline."""

SEARCH_SCALES = np.geomspace(0.25, 0.025, 10)
"""Scale of the robust kernel in each iteration, relative to the size."""

INLIER_DISTANCE = 0.04
"""Distance, relative to the size, within which two outlines coincide. It is at least one pixel."""

NORMAL_WEIGHT = 0.2
"""Weight of the normals in the search for the nearest point, which keeps opposite edges apart."""

TRACK_WEIGHT = 0.05
"""Total weight of the tracks. That of a whole outline is 1."""

PRIOR_WEIGHT = 0.003
"""Weight that holds the scale, the angle and the position at their start."""

MAX_SCALE_STEP = 1.25
"""Factor by which the size may change from one mask to the next."""

COMPLETE_FRACTION = 0.8
"""Matched fraction of the template's outline at which no other start is tried."""

MIN_MATCHED_FRACTION = 0.4
"""Matched fraction of that outline below which the pose in a frame is unknown."""

MIN_RIGID_FRACTION = 0.75
"""Median matched fraction of a rigid object. That of a person or an animal is below 0.65."""


@dataclass(frozen=True)
class RigidMotion:
    """Similarities from the template of an object to each frame.

    Attributes:
        factor: (T,) complex rotations, whose magnitude is the size of the object in pixels.
        offset: (T,) complex positions of its center.
        is_measured: (T,) mask of the frames whose pose is measured. The others are interpolated.
    """

    factor: np.ndarray
    offset: np.ndarray
    is_measured: np.ndarray

    @property
    def size(self) -> np.ndarray:
        """(T,) square root of the area of the whole object, in pixels."""
        return np.abs(self.factor)

    @property
    def center(self) -> np.ndarray:
        """(T, 2) positions of the center of the whole object."""
        return _to_pairs(self.offset)

    def move(self, frames: np.ndarray, xy: np.ndarray) -> np.ndarray:
        """Return the float32 paths (N, T, 2) of points (N, 2) on the object in frames (N,)."""
        on_template = (_to_complex(xy) - self.offset[frames]) / self.factor[frames]
        return _to_pairs(self.factor * on_template[:, None] + self.offset).astype(np.float32)


class _Pose(NamedTuple):
    """A similarity from the template to a frame."""

    factor: complex
    offset: complex

    def apply(self, points: np.ndarray) -> np.ndarray:
        return self.factor * points + self.offset

    def invert(self, points: np.ndarray) -> np.ndarray:
        return (points - self.offset) / self.factor


class _Outline(NamedTuple):
    """Complex points (P,) and their unit normals (P,)."""

    points: np.ndarray
    normals: np.ndarray


class _Matches(NamedTuple):
    """Complex positions (n,) of tracks on the template and in a frame."""

    on_template: np.ndarray
    in_frame: np.ndarray

    def advance(self, last: _Pose) -> _Pose:
        """Turn and shift the pose of the previous frame by the median motion of the tracks."""
        before = last.apply(self.on_template)
        turns = (self.in_frame - self.in_frame.mean()) * (before - before.mean()).conj()
        factor = last.factor * np.exp(1j * np.median(np.angle(turns)))
        offsets = _to_pairs(self.in_frame - factor * self.on_template)
        return _Pose(factor, complex(*np.median(offsets, 0)))


def register_masks(
    masks: np.ndarray, tracks: np.ndarray | None = None, occluders: np.ndarray | None = None
) -> RigidMotion | None:
    """Return the motion of an object, or None unless it keeps the shape of its outline.

    Args:
        masks: (T, h, w) bool masks of its visible part, in temporal order.
        tracks: (N, T, 2) positions of points on it, which are NaN where they are not confident.
        occluders: (T, h, w) bool masks of the other objects, which may cover its outline.
    """
    area = masks.sum((1, 2))
    shown = np.flatnonzero(area >= MIN_AREA)
    whole = shown[[not touches_border(masks[t]) for t in shown]]
    if len(whole) < MIN_FRAMES:
        return None
    paths = np.empty((0, len(masks))) if tracks is None else _to_complex(tracks)
    if occluders is None:
        occluders = np.zeros_like(masks)
    by_area = whole[np.argsort(area[whole], kind="stable")]
    for quantile in TEMPLATE_QUANTILES:
        home = by_area[int(quantile * len(whole))]
        if motion := _register_from(home, shown, masks, occluders, paths):
            return motion
    return None


def _register_from(
    home: int, shown: np.ndarray, masks: np.ndarray, occluders: np.ndarray, paths: np.ndarray
) -> RigidMotion | None:
    """Register the mask of one frame to those of the frames `shown`, given complex paths (N, T)."""
    template = _Template(masks[home])
    poses = {home: template.home}
    num_deformed = 0
    for frames in shown[shown > home], shown[shown < home][::-1]:
        last = home
        for t in frames:
            is_tracked = np.isfinite(paths[:, [last, t]]).all(1)
            matches = _Matches(poses[last].invert(paths[is_tracked, last]), paths[is_tracked, t])
            pose, fraction = template.register(masks[t], poses[last], matches)
            # The other object may as well be behind it, so that only excuses half of a miss.
            excused = template.measure_covered(pose, masks[t], occluders[t]) / 2
            num_deformed += fraction < MIN_RIGID_FRACTION * (1 - excused)
            if num_deformed > (len(shown) - 1) / 2:
                return None
            if fraction >= MIN_MATCHED_FRACTION:
                poses[t] = pose
                last = t

    measured = sorted(poses)
    factor, offset = np.array([poses[t] for t in measured]).T
    times = np.arange(len(masks))
    size = np.interp(times, measured, np.abs(factor))
    angle = np.interp(times, measured, np.unwrap(np.angle(factor)))
    offset = np.interp(times, measured, offset)
    return RigidMotion(size * np.exp(1j * angle), offset, np.isin(times, measured))


class _Template:
    """The outline of a mask (h, w), centered and scaled to a size of 1 by the inverse of `home`."""

    def __init__(self, mask: np.ndarray):
        outline = _trace_outline(mask)
        self.home = _Pose(np.sqrt(mask.sum()) + 0j, outline.points.mean())
        rows = evenly_spaced_indices(len(outline.points), MAX_POINTS)
        self._outline = _Outline(self.home.invert(outline.points[rows]), outline.normals[rows])

    def register(self, mask: np.ndarray, last: _Pose, matches: _Matches) -> tuple[_Pose, float]:
        """Return the pose of a mask (h, w), and the fraction of the outline that it matches."""
        outline = _trace_outline(mask)
        if not len(outline.points):
            return last, 0.0
        target = _Target(outline, abs(last.factor), mask.shape)
        center = outline.points.mean()
        starts = [last, _Pose(last.factor, center), _Pose(self.home.factor, center)]
        if len(matches.in_frame):
            starts.insert(0, matches.advance(last))

        best = last, 0.0
        for start in starts:
            pose = self._refine(target, start, matches)
            fraction = target.measure_matched(pose.apply(self._outline.points))
            # A shrunken template fits into any fragment that an occluder leaves.
            fraction *= min(1, abs(pose.factor / last.factor))
            if fraction > best[1]:
                best = pose, fraction
            if fraction >= COMPLETE_FRACTION:
                break
        return best

    def measure_covered(self, pose: _Pose, mask: np.ndarray, occluders: np.ndarray) -> float:
        """Return the fraction of the outline that lies off a mask (h, w), on occluders (h, w)."""
        xy = _to_pairs(pose.apply(self._outline.points))
        is_covered = occluders & ~dilate(mask, 1)
        return float(np.mean(is_covered[locate_pixels(xy, mask.shape)] & inside(xy, mask.shape)))

    def _refine(self, target: _Target, start: _Pose, matches: _Matches) -> _Pose:
        """Run ICP. Each track counts as two points, with normals along x and along y."""
        points, normals = self._outline
        num_tracks = len(matches.in_frame)
        sources = np.concatenate([points, matches.on_template.repeat(2)])
        total_weights = [1 / len(points), TRACK_WEIGHT / max(1, num_tracks)]
        base_weight = np.repeat(total_weights, [len(points), 2 * num_tracks])

        pose = start
        for scale in SEARCH_SCALES * abs(start.factor):
            nearest = target.find_nearest(
                pose.apply(points), normals * np.exp(1j * np.angle(pose.factor))
            )
            goals = np.concatenate([nearest.points, matches.in_frame.repeat(2)])
            directions = np.concatenate([nearest.normals, np.tile([1, 1j], num_tracks)])
            weight = base_weight * geman_mcclure(np.abs(goals - pose.apply(sources)), max(1, scale))

            design = np.hstack([_to_pairs(directions * sources.conj()), _to_pairs(directions)])
            residual = ((goals - start.apply(sources)) * directions.conj()).real
            # While the matches are rough, the template mostly shifts.
            stiffness = (scale / abs(start.factor) / SEARCH_SCALES[-1]) ** 2
            prior = PRIOR_WEIGHT * np.diag([stiffness, stiffness, 1, 1])
            # Avoid BLAS, whose rounding depends on the number of threads.
            hessian = np.einsum("p,pa,pb->ab", weight, design, design) + prior
            change = np.linalg.solve(hessian, np.einsum("p,pa->a", weight * residual, design))
            pose = _Pose(start.factor + complex(*change[:2]), start.offset + complex(*change[2:]))
            if not 1 / MAX_SCALE_STEP < abs(pose.factor / start.factor) < MAX_SCALE_STEP:
                return start
        return pose


class _Target:
    """The outline of an object of a `size` in pixels, in a frame of `shape` (h, w)."""

    def __init__(self, outline: _Outline, size: float, shape: tuple[int, ...]):
        self._outline = outline
        self._size = size
        self._shape = shape
        self._tree = cKDTree(self._describe(*outline))
        self._position_tree = cKDTree(_to_pairs(outline.points))

    def find_nearest(self, points: np.ndarray, normals: np.ndarray) -> _Outline:
        """Match complex points (P,) by their positions and their normals (P,)."""
        _, nearest = self._tree.query(self._describe(points, normals))
        return _Outline(self._outline.points[nearest], self._outline.normals[nearest])

    def measure_matched(self, points: np.ndarray) -> float:
        """Return the fraction of complex points (P,) on the outline.

        A point outside the frame counts as half a miss.
        """
        xy = _to_pairs(points)
        distance, _ = self._position_tree.query(xy)
        is_matched = distance < max(1, INLIER_DISTANCE * self._size)
        is_outside = ((xy < 0) | (xy > self._shape[::-1])).any(1) & ~is_matched
        return float(np.mean(is_matched) / (1 - is_outside.mean() / 2))

    def _describe(self, points: np.ndarray, normals: np.ndarray) -> np.ndarray:
        return np.hstack([_to_pairs(points), NORMAL_WEIGHT * self._size * _to_pairs(normals)])


def _trace_outline(mask: np.ndarray) -> _Outline:
    """Return the outermost pixels of a mask (h, w), except those at the border of the frame."""
    contours, _ = cv2.findContours(mask.astype(np.uint8), cv2.RETR_EXTERNAL, cv2.CHAIN_APPROX_NONE)
    loops = [_to_complex(contour[:, 0] + 0.5) for contour in contours]
    points = np.concatenate(loops)
    tangents = np.concatenate([np.roll(loop, -3) - np.roll(loop, 3) for loop in loops])
    xy = _to_pairs(points)
    is_inner = ((xy > 1) & (xy + 1 < mask.shape[::-1])).all(1)
    return _Outline(points[is_inner], np.exp(1j * np.angle(1j * tangents[is_inner])))


def _to_complex(xy: np.ndarray) -> np.ndarray:
    return xy[..., 0] + 1j * xy[..., 1]


def _to_pairs(points: np.ndarray) -> np.ndarray:
    return np.stack([points.real, points.imag], -1)
