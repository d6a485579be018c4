"""Carry the points that flow has lost with the motion of their rigid object.

Flow slides on a plain or glossy object, and ends where something covers it. Its mask does neither.
An object is rigid if one similarity explains its outline in most frames, which excludes a body that
bends, and if its confident tracks move with that outline, which excludes a ball that spins.
That is decided once per object, from probe tracks that do not depend on the queries.

On a plain object, flow also counts as lost once it departs from the rigid motion. But a track that
keeps the texture at its own point is right, whatever the rest of the object does.

Shapes: N points, T frames. Positions are in processing pixels. The *size* of an object is the
square root of its area.
"""

from collections.abc import Callable
from dataclasses import dataclass
from functools import partial

import cv2
import numpy as np

from omni.correspondences.interface import FrameQueries, Selection
from omni.correspondences.scene.analysis import SceneAnalysis
from omni.correspondences.scene.calibration import measure_view_changes
from omni.correspondences.sources import RIGID
from omni.correspondences.texture import MaskedTexture
from omni.geometry.coords import inside, length, locate_pixels, pixel_centers
from omni.geometry.labels import erode_square
from omni.geometry.registration import RigidMotion, register_masks
from omni.geometry.subsampling import evenly_spaced_indices
from omni.preprocess.flow.texture import extract_texture, find_plain_pixels
from omni.runtime.threads import locked_cache, locked_property
from omni.storage.store import UNKNOWN_LABEL

__all__ = ["RigidStep"]

NUM_PROBE_FRAMES = 5
"""Number of frames in which probe tracks start."""

PROBES_PER_FRAME = 24
"""Number of probe tracks that start in each."""

MIN_SLIP_FRAMES = 4
"""Time from its start after which a probe track shows whether texture follows the outline."""

MAX_SLIP = 0.08
"""Median distance of the probe tracks from their rigid paths, relative to the size."""

SPIN_SIGMA = 0.07
"""Standard deviation of a carried position, relative to the size. It admits the spin of a cup
about its axis, which leaves the outline as it is."""

MAX_EXPOSED_FRACTION = 0.3
"""Fraction of the frames in which a rigid path may lie on no object. That of a tail does more."""

MIN_PLAIN_FRACTION = 0.4
"""Part of a plain object that has no texture. The rest lies near its outline and its creases."""

MAX_PLAIN_SLIP_SIGMAS = 0.25
"""Distance from its rigid path beyond which flow has lost a plain point, by following shading."""

HIDDEN_SIGMA = 0.25
"""That standard deviation while too little of the object is visible to measure its pose."""

MAX_FLAT_SLIP_RATIO = 0.5
"""Factor by which a flat body must fit the probe tracks better than a round one. Flow on a plain
surface misses some of its parallax."""

MAX_VIEW_ANGLE = 0.5
"""Change of the viewing direction, in radians, up to which its parallax is predicted."""

CARRIED_CONFIDENCE = 0.8
"""Confidence of a carried position that the mask shows."""

_Track = Callable[[FrameQueries], Selection]


class RigidStep:
    """Replaces the lost positions of the points on rigid objects.

    Args:
        scene: The video in which the points are tracked.
        labels: Its (T, h, w) uint8 object labels.
        track: Tracks points through its frames, by the steps before this one.
    """

    def __init__(self, scene: SceneAnalysis, labels: np.ndarray, track: _Track):
        self._frames = scene.store.frames
        self._labels = labels
        self._get_object = locked_cache(partial(_fit_object, scene, labels, track), UNKNOWN_LABEL)

    def refine(self, queries: FrameQueries, tracks: Selection) -> None:
        """Carry `tracks` in place wherever they are not confident, or have left their object."""
        own = _look_up(self._labels, queries.frames, queries.xy)
        for label in np.unique(own[own > 0]).tolist():
            rigid = self._get_object(label)
            if rigid is None:
                continue
            rows = np.flatnonzero((own == label) & rigid.motion.is_measured[queries.frames])
            points = queries.subset(rows)
            by_flow = tracks.subset(rows)
            carried = rigid.carry(points)
            is_held = _is_held(self._labels, label, by_flow)
            slip = length(by_flow.xy - carried.xy) / carried.sigma

            # A frame counts by the motion that the flow claims there, beyond that of the object.
            weight = (by_flow.confidence > 0.5) * slip
            is_textured = self._texture.is_followed(points, by_flow.xy, weight)[:, None]
            is_lost = ~is_held | (rigid.is_plain & ~is_textured & (slip > MAX_PLAIN_SLIP_SIGMAS))
            # The outline says nothing about a part that its texture has shown to move otherwise.
            moves_apart = is_textured & (weight > 1).any(1, keepdims=True)
            tracks.update(rows, is_lost & ~moves_apart & rigid.supports(carried.xy), carried)

    @locked_property
    def _texture(self) -> MaskedTexture:
        return MaskedTexture(self._frames, np.asarray(self._labels) > 0)


@dataclass(frozen=True)
class _RigidObject:
    """An object among labels (T, h, w), with the result (T, T, 2) of `measure_view_changes`."""

    labels: np.ndarray
    label: int
    motion: RigidMotion
    view_changes: np.ndarray
    is_plain: bool

    def carry(self, queries: FrameQueries) -> Selection:
        """Return the rigid paths of points, which are visible where the mask shows them."""
        motion = self.motion
        xy = motion.move(queries.frames, queries.xy)
        # The front is nearer than the outline, and therefore crosses the scene faster.
        angles = self.view_changes[queries.frames].clip(-MAX_VIEW_ANGLE, MAX_VIEW_ANGLE)
        xy += (self._estimate_heights(queries)[:, None] * motion.size)[..., None] * angles

        is_shown = _look_up(self.labels, np.arange(len(self.labels)), xy) == self.label
        confidence = np.float32(CARRIED_CONFIDENCE) * (is_shown & motion.is_measured)
        sigma = motion.size * np.where(motion.is_measured, SPIN_SIGMA, HIDDEN_SIGMA)
        return Selection(
            xy=xy,
            confidence=confidence,
            visibility=confidence,
            sigma=np.broadcast_to(sigma, confidence.shape),
            source=np.full(confidence.shape, RIGID, np.uint8),
        )

    def supports(self, xy: np.ndarray) -> np.ndarray:
        """Return where (N, T) rigid paths (N, T, 2) lie between poses, unless their part bends."""
        measured = np.flatnonzero(self.motion.is_measured)
        is_exposed = _look_up(self.labels, measured, xy[:, measured]) == 0
        is_exposed &= inside(xy[:, measured], self.labels.shape[1:])
        is_attached = is_exposed.mean(1) <= MAX_EXPOSED_FRACTION
        is_supported = np.zeros(xy.shape[:2], bool)
        is_supported[is_attached, measured[0] : measured[-1] + 1] = True
        return is_supported

    def _estimate_heights(self, queries: FrameQueries) -> np.ndarray:
        """Return the heights (N,) of points on a round body, relative to its size."""
        heights = np.empty(len(queries))
        for t in np.unique(queries.frames).tolist():
            rows = queries.frames == t
            mask = (self.labels[t] == self.label).view(np.uint8)
            distances = cv2.distanceTransform(mask, cv2.DIST_L2, 5) / self.motion.size[t]
            distance = distances[locate_pixels(queries.xy[rows], mask.shape)]
            heights[rows] = np.sqrt(distance * (2 * distances.max() - distance))
        return heights


def _fit_object(
    scene: SceneAnalysis, labels: np.ndarray, track: _Track, label: int
) -> _RigidObject | None:
    """Fit the motion of an object, and return None if it is not rigid."""
    masks = np.asarray(labels == label)
    probes = _place_probes(masks)
    if not len(probes):
        return None
    tracks = track(probes)
    is_held = _is_held(labels, label, tracks)
    occluders = ~np.isin(labels, (0, label, UNKNOWN_LABEL))
    motion = register_masks(masks, np.where(is_held[..., None], tracks.xy, np.nan), occluders)
    if motion is None:
        return None

    elapsed = np.abs(np.arange(len(masks)) - probes.frames[:, None])
    is_measured = motion.is_measured & motion.is_measured[probes.frames, None]
    is_compared = is_held & is_measured & (elapsed >= MIN_SLIP_FRAMES)
    if not is_compared.any():
        return None

    view_changes = measure_view_changes(scene.reconstruction, motion.center)
    probed = np.unique(probes.frames)
    is_plain = _is_plain(scene.store.frames[probed], masks[probed])
    bodies = [_RigidObject(labels, label, motion, k * view_changes, is_plain) for k in (0, 1)]
    slips = [length(tracks.xy - body.carry(probes).xy) / motion.size for body in bodies]
    flat_slip, round_slip = (np.median(slip[is_compared]) for slip in slips)
    flat_body, round_body = bodies
    is_flat = flat_slip < MAX_FLAT_SLIP_RATIO * round_slip
    body, slip = (flat_body, flat_slip) if is_flat else (round_body, round_slip)
    return body if slip <= MAX_SLIP else None


def _place_probes(masks: np.ndarray) -> FrameQueries:
    """Choose random points well within masks (T, h, w), in some of the frames that show them."""
    rng = np.random.default_rng(0)
    pixels = pixel_centers(masks.shape[1:])
    shown = np.flatnonzero(masks.any((1, 2)))
    points = {}
    for t in shown[evenly_spaced_indices(len(shown), NUM_PROBE_FRAMES)].tolist():
        points[t] = rng.permutation(pixels[erode_square(masks[t], 2)])[:PROBES_PER_FRAME]
    return FrameQueries.from_frames(points)


def _is_plain(frames: np.ndarray, masks: np.ndarray) -> bool:
    """Return whether masks (S, h, w) of frames (S, h, w, 3) hold no texture for flow to follow."""
    is_plain = []
    for frame, mask in zip(frames, masks, strict=True):
        is_plain.append(find_plain_pixels(extract_texture(frame))[erode_square(mask, 2)])
    return bool(np.concatenate(is_plain).mean() >= MIN_PLAIN_FRACTION)


def _is_held(labels: np.ndarray, label: int, tracks: Selection) -> np.ndarray:
    """Return a mask (N, T) of the confident positions that lie on an object."""
    on_object = _look_up(labels, np.arange(len(labels)), tracks.xy) == label
    return on_object & (tracks.confidence > 0.5)


def _look_up(labels: np.ndarray, frames: np.ndarray, xy: np.ndarray) -> np.ndarray:
    """Return the labels (...) at positions (..., 2) in frames (...), and 0 outside the frame."""
    size = labels.shape[1:]
    return labels[frames, *locate_pixels(xy, size)] * inside(xy, size)
