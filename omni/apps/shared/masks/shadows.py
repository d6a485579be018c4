"""Find the shadows that masked objects cast on the background.

A shadow darkens a surface without changing its hue much (Horprasert et al., 1999). Each frame is
compared with frames in which the object is elsewhere. Tracks inside a shadow tend to follow the
shadow, so the frames are aligned by a few planes that are fitted to the tracks around it.

Shapes: h x w is the processing size, or that of a crop around the object; S source frames, N
points. Positions are in processing pixels. The size of an object is the square root of its area.
"""

import logging
from collections.abc import Iterator, Mapping
from dataclasses import dataclass

import cv2
import numpy as np
from scipy.cluster.hierarchy import DisjointSet

from omni.apps.shared.inpainting.known_objects import find_other_objects
from omni.apps.shared.regions import keep_connected, list_labels, measure_distance
from omni.correspondences import FlowGraph
from omni.field import WELL_RENDERED_ERROR, MotionField
from omni.geometry.coords import inside, length, pixel_centers, remap_image, tolerance_scale
from omni.geometry.labels import PackedLabels, dilate, find_bounding_box, resize_nearest
from omni.pipeline import Run
from omni.runtime.progress import progress_bar, with_progress
from omni.runtime.threads import map_in_order
from omni.storage.store import Store

__all__ = ["ShadowDetector", "ShadowRules", "label_shadows"]

BLACK_OFFSET = 10.0
"""Gray levels added before taking logarithms, which limits the noise of dark pixels."""

log = logging.getLogger(__name__)


@dataclass(frozen=True)
class ShadowRules:
    """The parameters of shadow detection.

    Attributes:
        source_gaps: Frame offsets of the frames to compare with, in both directions.
        search_radius: Distance from an object within which its shadow is sought, in object sizes.
        contact_radius: Distance within which a shadow touches its object, in object sizes.
        min_contact_fraction: Fraction of its own frames in which an attached shadow touches the
            object.
        detached_radius: Largest distance of a detached shadow from its object, in object sizes.
        min_detached_fraction: Fraction of the object's frames in which a detached shadow is within
            `detached_radius`.
        full_weight_travel: Distance that an object must have moved for a frame's vote to count
            fully, in object sizes.
        full_weight_clearance: The same for a source pixel's distance from any object. Nearer ones
            may be in shadow too.
        num_tracks: Approximate number of grid points by which other frames are aligned with a
            frame.
        max_planes: Limit on the number of homographies between two frames.
        min_plane_tracks: Number of inliers that a homography needs.
        inlier_threshold_px: Largest error of a homography's inliers, before scaling by
            `tolerance_scale`.
        following_tolerance: Tracks that differ from the object's motion by less than this fraction
            of it are not fitted.
        context_sides_px: Windows in which alignments are compared, at a 256 px short side.
        wide_context_side: A third window, in object sizes. It rates the alignment, because a shadow
            does not fill it.
        penumbra_darkening: Drop in log brightness that a shadow exceeds everywhere.
        umbra_darkening: Drop in log brightness that a shadow exceeds in its core.
        max_tint: Largest difference between the darkening of the color channels, relative to their
            mean.
        min_vote_fraction: Weighted fraction of the frames that must show a pixel brighter.
        prior_weight: Weight of a vote against shadow, which decides where no frame is well aligned.
        min_core_fraction: Smallest area of a shadow's core, relative to that of the object.
        max_gap_px: Gaps in a shadow up to this width are closed, at a 256 px short side.
        margin_px: Dilation that covers the faint edges of shadows and objects, at a 256 px short
            side.
    """

    source_gaps: tuple[int, ...] = (2, 4, 6, 9, 14, 22, 40, 80)
    search_radius: float = 3.0
    contact_radius: float = 0.15
    min_contact_fraction: float = 0.5
    detached_radius: float = 1.5
    min_detached_fraction: float = 0.8
    full_weight_travel: float = 1.0
    full_weight_clearance: float = 0.4
    num_tracks: int = 900
    max_planes: int = 4
    min_plane_tracks: int = 12
    inlier_threshold_px: float = 1.5
    following_tolerance: float = 0.3
    context_sides_px: tuple[int, ...] = (9, 41)
    wide_context_side: float = 2.5
    penumbra_darkening: float = 0.06
    umbra_darkening: float = 0.2
    max_tint: float = 0.6
    min_vote_fraction: float = 0.55
    prior_weight: float = 0.05
    min_core_fraction: float = 0.005
    max_gap_px: int = 8
    margin_px: int = 2


def label_shadows(run: Run, masks: Mapping[int, np.ndarray]) -> PackedLabels:
    """Extend (H, W) uint8 labels by frame index to the shadows of their objects."""
    store = run.store
    labels = np.zeros((store.num_frames, *store.size), np.uint8)
    others = np.zeros(labels.shape, bool)
    empty = np.zeros(store.video_size, np.uint8)
    for t in range(store.num_frames):
        mask = masks.get(t, empty)
        labels[t] = resize_nearest(store.region.crop(mask), store.size)
        others[t] = find_other_objects(store, t, mask) > 0  # they may be dark too
    occupied = others | (labels > 0)
    shadows = np.zeros_like(labels)
    for label in list_labels(labels[labels > 0]):
        visible = {t: labels[t] == label for t in masks if label in labels[t]}
        detector = ShadowDetector(
            store, run.scene.flow_graph, run.optional_field, visible, occupied
        )
        with progress_bar(f"shadow {label}", len(visible), unit="frames") as bar:
            found = with_progress(map_in_order(detector.find_candidates, visible), bar.update)
            candidates = dict(zip(visible, found, strict=True))
        for t, shadow in detector.link_candidates(candidates).items():
            shadows[t][shadow & ~others[t]] = label
    if not shadows.any():
        log.warning("no shadow was found: if it hardly moves, include it in the mask")
    return PackedLabels(
        (t, np.where(mask > 0, mask, store.labels_to_video_size(shadows[t])))
        for t, mask in masks.items()
    )


@dataclass(frozen=True)
class ShadowDetector:
    """Shadow detection for one object.

    Attributes:
        store: Frames and shots of the video.
        flow_graph: The stored flows.
        field: The fitted field, or None.
        masks: (h, w) bool masks of the object, for the frames that show it.
        occupied: (T, h, w) bool masks of all known objects, including this one.
        rules: The parameters.
    """

    store: Store
    flow_graph: FlowGraph
    field: MotionField | None
    masks: Mapping[int, np.ndarray]
    occupied: np.ndarray
    rules: ShadowRules = ShadowRules()

    def find_candidates(self, t: int) -> np.ndarray:
        """Mark the regions (h, w) near the object that are darker in frame `t` than in others."""
        rules = self.rules
        mask = self.masks[t]
        scale = tolerance_scale(self.store.size)
        size = _measure_size(mask)
        sides = [*(scale * side for side in rules.context_sides_px), rules.wide_context_side * size]
        box = find_bounding_box(mask, round(rules.search_radius * size))
        target = _to_log(self.store.frames[t][box])
        free = ~self.occupied[t][box]
        pixels = np.ascontiguousarray(pixel_centers(mask.shape)[box])
        votes = np.zeros((2, *free.shape), np.float32)
        total = np.full(free.shape, rules.prior_weight, np.float32)
        for s, planes, travel in self._align_sources(t, pixels, free):
            distance = measure_distance(self.occupied[s], exact=False)
            full = rules.full_weight_clearance * size
            clearance = (distance - rules.margin_px * scale).clip(0, full) / full
            source = np.dstack([_to_log(self.store.frames[s]), clearance])
            views = [_warp(source, pixels, plane) for plane in planes]
            darkening, weight = _compare_views(target, free, views, sorted(sides), rules)
            weight *= min(1.0, travel / rules.full_weight_travel) ** 2
            votes += weight * [
                darkening > rules.penumbra_darkening,
                darkening > rules.umbra_darkening,
            ]
            total += weight
        penumbra, umbra = (votes > rules.min_vote_fraction * total) & free
        # Misaligned edges leave slivers; markings and railings cut a shadow into pieces.
        penumbra = dilate(~dilate(~penumbra, scale), scale)
        joined = dilate(penumbra, rules.max_gap_px * scale / 2)
        joined = keep_connected(joined, umbra & penumbra, rules.min_core_fraction * size**2)
        candidates = np.zeros_like(mask)
        candidates[box] = ~dilate(~joined, rules.max_gap_px * scale / 2)
        return candidates

    def link_candidates(self, candidates: Mapping[int, np.ndarray]) -> dict[int, np.ndarray]:
        """Select the object's shadow (h, w) among the candidates of all frames.

        Regions that overlap in adjacent frames form a group. A group is a shadow if it mostly
        touches the object, or accompanies it through the shot; passing traffic does neither. A
        shadow is interpolated where a single frame misses it.
        """
        rules = self.rules
        margin = rules.margin_px * tolerance_scale(self.store.size)
        shots = self.store.shots
        groups: DisjointSet = DisjointSet()
        regions = {}
        distances = {}
        for t in sorted(candidates):
            grown = dilate(candidates[t], margin).astype(np.uint8)
            count, regions[t] = cv2.connectedComponents(grown, ltype=cv2.CV_16U)
            previous = self._carry(regions, t - 1, t)
            size = _measure_size(self.masks[t])
            to_object = measure_distance(self.masks[t], exact=False)
            to_any = measure_distance(self.occupied[t], exact=False)
            for k in range(1, count):
                region = regions[t] == k
                distance = to_object[region].min()
                is_nearest = distance <= to_any[region].min() + margin
                distances[t, k] = distance / size if is_nearest else np.inf
                groups.add((t, k))
                for other in set(previous[region].tolist()) - {0}:
                    groups.merge((t, k), (t - 1, other))
        shadows = {t: np.zeros_like(mask) for t, mask in candidates.items()}
        for group in groups.subsets():
            touching = len({t for t, k in group if distances[t, k] <= rules.contact_radius})
            near = len({t for t, k in group if distances[t, k] <= rules.detached_radius})
            duration = len({t for t, _ in group})
            visible = np.count_nonzero(shots[list(candidates)] == shots[min(group)[0]])
            is_attached = duration > 1 and touching >= rules.min_contact_fraction * duration
            if is_attached or near >= rules.min_detached_fraction * visible:
                for t, k in group:
                    shadows[t] |= regions[t] == k
        return {
            t: shadow | (self._carry(shadows, t - 1, t) & self._carry(shadows, t + 1, t))
            for t, shadow in shadows.items()
        }

    def _carry(self, regions: Mapping[int, np.ndarray], s: int, t: int) -> np.ndarray:
        """Move the mask or labels (h, w) of frame `s` to frame `t` along with the object."""
        if s not in regions or self.store.shots[s] != self.store.shots[t]:
            return np.zeros_like(regions[t])
        shift = _find_center(self.masks[s]) - _find_center(self.masks[t])
        xy = pixel_centers(self.store.size) + shift
        moved = remap_image(regions[s].astype(np.uint16), xy, 0, cv2.INTER_NEAREST)
        return moved.astype(regions[s].dtype)

    def _align_sources(
        self, t: int, pixels: np.ndarray, free: np.ndarray
    ) -> Iterator[tuple[int, list[np.ndarray], float]]:
        """Yield source frames, their homographies from `t`, and the object's travel in sizes."""
        rules = self.rules
        shot = np.flatnonzero(self.store.shots == self.store.shots[t])
        wanted = (t + np.outer((-1, 1), rules.source_gaps)).clip(shot[0], shot[-1])
        sources = np.intersect1d(wanted, shot[shot != t])
        step = max(1, round(np.sqrt(free.size / rules.num_tracks)))
        points = pixels[::step, ::step][free[::step, ::step]]
        if len(points) < rules.min_plane_tracks or not len(sources):
            return
        center = _find_center(self.masks[t])
        size = _measure_size(self.masks[t])
        threshold = rules.inlier_threshold_px * tolerance_scale(self.store.size)
        for s, start, end in self._track(t, points, sources):
            planes = _fit_planes(start, end, threshold, 1, rules)
            if not planes:
                continue
            travel = np.inf
            if s in self.masks:
                moved = _find_center(self.masks[s])
                expected = cv2.perspectiveTransform(center[None, None], planes[0])
                travel = length(moved - expected).item()
                is_static = (
                    length(end - start - (moved - center)) > rules.following_tolerance * travel
                )
                start = start[is_static]
                end = end[is_static]
            yield (
                s,
                _fit_planes(start, end, threshold, rules.max_planes, rules) or planes,
                travel / size,
            )

    def _track(
        self, t: int, points: np.ndarray, sources: np.ndarray
    ) -> Iterator[tuple[int, np.ndarray, np.ndarray]]:
        """Yield each source frame with the starts and ends (N, 2) of the tracks that reach it."""
        field = self.field
        region = self.store.region
        tracks = None if field is None else field.track(region.make_queries(t, points), sources)
        for column, s in enumerate(sources.tolist()):
            xy, visibility = self.flow_graph.compose(t, s, points)
            if tracks is not None:
                trusted = tracks.error[:, column] < WELL_RENDERED_ERROR
                xy[trusted] = region.to_processing(tracks.xy[trusted, column])
                visibility[trusted] = tracks.visibility[trusted, column]
            yield s, points[visibility > 0.5], xy[visibility > 0.5]


def _fit_planes(
    start: np.ndarray, end: np.ndarray, threshold: float, count: int, rules: ShadowRules
) -> list[np.ndarray]:
    """Fit up to `count` homographies to tracks (N, 2), each to the outliers of the previous."""
    planes: list[np.ndarray] = []
    while len(planes) < count and len(start) >= rules.min_plane_tracks:
        plane, inliers = cv2.findHomography(start, end, cv2.USAC_FAST, threshold, maxIters=300)
        if plane is None or inliers.sum() < rules.min_plane_tracks:
            break
        planes.append(plane)
        start = start[inliers[:, 0] == 0]
        end = end[inliers[:, 0] == 0]
    return planes


def _warp(source: np.ndarray, pixels: np.ndarray, plane: np.ndarray) -> np.ndarray:
    """Sample a source (h, w, 4) through a homography; its last channel is 0 outside the frame."""
    xy = cv2.perspectiveTransform(pixels, plane)
    view = remap_image(source, xy)
    view[..., 3] *= inside(xy, source.shape[:2])
    return view


def _compare_views(
    target: np.ndarray,
    free: np.ndarray,
    views: list[np.ndarray],
    sides: list[float],
    rules: ShadowRules,
) -> tuple[np.ndarray, np.ndarray]:
    """Compare each pixel with the alignment of a source frame that fits its surroundings best.

    Args:
        target: (h, w, 3) log colors.
        free: (h, w) bool mask of the target's background.
        views: Alignments (h, w, 4) of the source: log colors, and the weight of each pixel.
        sides: Side lengths of the windows to compare, in ascending order.
        rules: The parameters.

    Returns:
        The drop in log brightness (h, w), which is 0 where the hue changes too, and the quality of
        the alignment (h, w) in [0, 1].
    """
    darkening, weight, best = np.zeros((3, *free.shape), np.float32)
    channels = np.array(cv2.split(target))
    for view in views:
        *colors, clearance = cv2.split(view)
        valid = free & (clearance > 0)
        if not valid[::4, ::4].any():
            continue
        ratio = np.array(colors) - channels
        ratio -= np.median(ratio[:, ::4, ::4][:, valid[::4, ::4]], 1)[:, None, None]  # exposure
        agreement = valid * np.maximum(1 - np.abs(ratio).max(0) / rules.umbra_darkening, 0)
        scores = [_average(agreement, valid, side) for side in sides]
        drop = ratio.mean(0)
        brightness = np.mean(colors, 0)
        drop *= np.ptp(ratio, axis=0) < rules.max_tint * drop + rules.penumbra_darkening
        # Comparing with the darkest neighbor tolerates a misalignment of one pixel.
        drop -= brightness - cv2.erode(brightness, np.ones((3, 3), np.uint8))
        score = np.sum(scores, 0)
        quality = clearance * scores[-1] ** 2
        is_better = score > best
        for array, values in ((best, score), (darkening, drop), (weight, quality)):
            np.copyto(array, values, where=is_better)
    return darkening, weight


def _average(values: np.ndarray, valid: np.ndarray, side: float) -> np.ndarray:
    """Average (h, w) values, which are 0 outside `valid`, over the valid pixels of a window."""
    window = (round(side) | 1,) * 2
    return cv2.blur(values, window) / (cv2.blur(valid.astype(np.float32), window) + 0.01)


def _to_log(image: np.ndarray) -> np.ndarray:
    return np.log(cv2.GaussianBlur(image.astype(np.float32), (3, 3), 0) + BLACK_OFFSET)


def _measure_size(mask: np.ndarray) -> float:
    return float(np.sqrt(np.count_nonzero(mask)))


def _find_center(mask: np.ndarray) -> np.ndarray:
    moments = cv2.moments(mask.astype(np.uint8))
    return np.array([moments["m10"], moments["m01"]]) / moments["m00"] + 0.5
