"""Find the shadows that masked objects cast on the background.

A shadow darkens a surface without changing its hue much (Horprasert et al., 1999). Each frame is
compared with views in which the object is elsewhere. These do not show all of a large or slow
shadow lit, so its parts are collected from the whole shot, along with the object.

Shapes: h x w cells of the processed region. The size of an object is the square root of its area.
"""

import logging
from collections.abc import Mapping
from dataclasses import dataclass
from functools import cache

import cv2
import numpy as np
from scipy.cluster.hierarchy import DisjointSet

from omni.apps.shared.messages import warn_about_frames
from omni.apps.shared.regions import (
    close_gaps,
    drop_slivers,
    erode,
    find_center,
    keep_connected,
    list_labels,
    measure_distance,
    spread,
)
from omni.apps.shared.views.aligner import Aligner
from omni.apps.shared.views.footage import mask_all_objects
from omni.apps.shared.views.tracks import FlowTracks
from omni.apps.shared.views.view import Window, mean_channels
from omni.geometry.labels import PackedLabels, dilate, find_bounding_box
from omni.pipeline import Run
from omni.runtime.progress import progress_bar, with_progress
from omni.runtime.threads import map_in_order

__all__ = ["ShadowDetector", "ShadowRules", "label_shadows"]

BLACK_OFFSET = 10.0
"""Gray levels added before taking logarithms, which limits the noise of dark pixels."""

log = logging.getLogger(__name__)


@dataclass(frozen=True)
class ShadowRules:
    """The parameters of shadow detection. Lengths are in object sizes, unless they name cells.

    Attributes:
        source_gaps: Frame offsets of the frames to compare with, in both directions.
        carry_gaps: The same for the frames whose shadows complete that of a frame.
        search_radius: Distance from an object within which its shadow is sought.
        contact_radius: Distance within which a shadow touches its object.
        min_contact_fraction: Fraction of its frames in which an attached shadow touches the object.
        detached_radius: Largest distance of a detached shadow from its object.
        min_detached_fraction: Fraction of the object's frames in which it is that near.
        min_lasting_fraction: Fraction of a shadow that the previous frame has too, on average.
        penumbra_darkening: Drop in log brightness that a shadow exceeds everywhere.
        umbra_darkening: Drop in log brightness that a shadow exceeds in its core.
        hard_darkening: Drop from which its brightness alone tells it from the lit surface.
        max_tint: Largest difference between the drops of the channels, relative to their mean.
        min_vote_fraction: Fraction of the views of a cell that must show it brighter.
        min_seen_fraction: Fraction of a dark area that must be seen lit for all to be a shadow.
        min_core_fraction: Smallest area of a shadow's core, relative to that of the object.
        max_gap_cells: Gaps in a shadow up to this width are closed.
        margin_cells: Dilation that covers the faint edges of shadows and objects.
        fade_radius: The same for a shadow that is faint over a wide area.
        max_doubt: Fraction of a shadow that may seem to be missing before its frame is reported.
    """

    source_gaps: tuple[int, ...] = (4, 9, 16, 30, 70)
    carry_gaps: tuple[int, ...] = (1, 2, 4, 8, 16, 32, 64)
    search_radius: float = 3.0
    contact_radius: float = 0.15
    min_contact_fraction: float = 0.25
    detached_radius: float = 1.5
    min_detached_fraction: float = 0.6
    min_lasting_fraction: float = 0.5
    penumbra_darkening: float = 0.06
    umbra_darkening: float = 0.2
    hard_darkening: float = 0.4
    max_tint: float = 0.5
    min_vote_fraction: float = 0.35
    min_seen_fraction: float = 0.1
    min_core_fraction: float = 0.003
    max_gap_cells: int = 8
    margin_cells: int = 2
    fade_radius: float = 0.1
    max_doubt: float = 0.15


def label_shadows(run: Run, masks: Mapping[int, np.ndarray]) -> PackedLabels:
    """Extend (H, W) uint8 labels by frame index to their shadows, and warn of doubtful frames."""
    store = run.store
    labels, footage = mask_all_objects(store, masks)  # others may be dark too
    aligner = Aligner(FlowTracks(footage, run.scene.flow_graph))
    shadows = np.zeros((store.num_frames, *footage.size), np.uint8)
    doubts: dict[int, float] = {}
    for label in sorted({label for own in labels.values() for label in list_labels(own)}):
        cells = ((t, footage.to_cells(own == label) > 0) for t, own in labels.items())
        visible = {t: mask for t, mask in cells if mask.any()}
        detector = ShadowDetector(aligner, visible)
        with progress_bar(f"shadow {label}", len(visible), unit="frames") as bar:
            found = with_progress(map_in_order(detector.find_candidates, visible), bar.update)
            candidates = dict(zip(visible, found, strict=True))
        linked = detector.link_candidates(candidates)
        results = map_in_order(lambda t: detector.complete(linked, t), visible)  # noqa: B023
        shares = {}
        for t, (shadow, doubt) in zip(visible, results, strict=True):
            shadows[t][shadow] = label
            shares[t] = (shadow & ~visible[t]).sum() / visible[t].sum()
            if doubt > detector.rules.max_doubt:
                doubts[t] = max(doubt, doubts.get(t, 0))
        usual = np.percentile([*shares.values()], 75)  # a shadow hardly vanishes
        doubts |= {t: 1 - share / usual for t, share in shares.items() if share < usual / 4}
    if not shadows.any():
        log.warning("no shadow was found: if it hardly moves, include it in the mask")
    problem = "part of the shadow may remain, unless you include it in the mask"
    warn_about_frames(problem, store.timeline, doubts)

    def enlarge(t: int) -> np.ndarray:
        shadow = Window(footage, t).to_pixels(shadows[t], cv2.INTER_NEAREST)
        return store.labels_to_video_size(shadow * (footage.masks(t) == labels[t]))

    return PackedLabels((t, np.where(mask > 0, mask, enlarge(t))) for t, mask in masks.items())


class ShadowDetector:
    """Shadow detection for one object.

    A shadow is held as uint8 levels (h, w), which are 0 outside it. Inside, they are the brightness
    that parts it from the lit surface. Where it is too faint for that, they are 2, or 1 at its rim.

    Args:
        aligner: Views of 8-bit footage, in which all known objects are masked.
        masks: (h, w) bool masks of the object, for the frames that show it.
        rules: The parameters.
    """

    def __init__(
        self, aligner: Aligner, masks: Mapping[int, np.ndarray], rules: ShadowRules | None = None
    ):
        self.rules = rules or ShadowRules()
        self._aligner = aligner
        self._footage = aligner.footage
        self._masks = masks
        self._sizes = {t: float(np.sqrt(np.count_nonzero(mask))) for t, mask in masks.items()}
        self._get_center = cache(lambda t: find_center(masks.get(t, np.zeros((1, 1), bool))))

    def find_candidates(self, t: int) -> np.ndarray:
        """Return the levels of the regions near the object that other frames show brighter."""
        rules = self.rules
        size = self._sizes[t]
        box = find_bounding_box(self._masks[t], round(rules.search_radius * size))
        window = Window(self._footage, t, box)
        sources = self._footage.list_neighbors(t, rules.source_gaps)
        target = _to_log(window.colors)
        brightness = mean_channels(target)
        total, faint, dark, drops = np.zeros((4, *brightness.shape), np.float32)
        for view in self._aligner.by_depth(window, sources, subject=self._get_center):
            red, green, blue = cv2.split(_to_log(view.colors) - target)
            tint = cv2.max(cv2.max(red, green), blue) - cv2.min(cv2.min(red, green), blue)
            # Comparing with the darkest neighbor tolerates a misalignment of one cell.
            lit = cv2.erode(brightness + (red + green + blue) / 3, np.ones((3, 3), np.uint8))
            drop = lit - brightness
            drop *= view.valid & (tint < rules.max_tint * drop + rules.penumbra_darkening)
            total += view.valid
            faint += drop > rules.penumbra_darkening
            dark += drop > rules.umbra_darkening
            drops += drop * (drop > rules.umbra_darkening)
        needed = np.maximum(rules.min_vote_fraction * total, np.clip(total / 2, 0.5, 1.5))
        free = self._footage.to_cells(self._footage.masks(t))[box] == 0
        # Misaligned edges leave slivers; markings and railings cut a shadow into pieces.
        penumbra = drop_slivers((faint > needed) & free, 1)
        umbra = penumbra & (dark > needed)
        drop = drops / np.maximum(dark, 1)
        core = erode(umbra, 1)
        core = keep_connected(core, core, rules.min_core_fraction * size**2)
        hard = core & (drop > rules.hard_darkening)
        middle = spread(brightness + drop / 2, hard, 2)
        # Parts of a long shadow are lit in no view, but they are as dark as the rest.
        is_dark = drop_slivers((brightness <= middle) & free, 1)
        hard |= keep_connected(is_dark, hard, min_fraction=rules.min_seen_fraction)
        joined = dilate(penumbra | hard, rules.max_gap_cells / 2)
        joined = keep_connected(joined, core)
        levels = np.zeros(self._footage.size, np.uint8)
        inside = erode(joined, rules.max_gap_cells / 2)
        levels[box] = (hard * (np.exp(middle) - BLACK_OFFSET)).clip(1 + umbra, 255) * inside
        return levels

    def link_candidates(self, candidates: Mapping[int, np.ndarray]) -> dict[int, np.ndarray]:
        """Select the levels of the object's shadow among the candidates of all frames.

        Regions that overlap in adjacent frames form a group. A group is a shadow if it often
        touches the object, or accompanies it through the shot; passing traffic does neither. It
        must also move along, unlike scenery that is misaligned.
        """
        rules = self.rules
        shots = self._footage.shots
        groups: DisjointSet = DisjointSet()
        regions = {}
        distances = {}
        areas = {}
        for t in sorted(candidates):
            grown = dilate(candidates[t], rules.margin_cells).view(np.uint8)
            count, regions[t] = cv2.connectedComponents(grown, ltype=cv2.CV_16U)
            previous = self._carry(regions, t - 1, t)
            umbra = candidates[t] > 1
            lasting = umbra & dilate(self._carry(candidates, t - 1, t) > 1, rules.margin_cells)
            to_object = measure_distance(self._masks[t], exact=False)
            to_any = measure_distance(self._footage.get_masked(t), exact=False)
            for k in range(1, count):
                region = regions[t] == k
                distance = to_object[region].min()
                is_nearest = distance <= to_any[region].min() + 2 * rules.margin_cells
                distances[t, k] = distance / self._sizes[t] if is_nearest else np.inf
                areas[t, k] = lasting[region].sum(), umbra[region].sum()
                groups.add((t, k))
                for other in set(previous[region].tolist()) - {0}:
                    groups.merge((t, k), (t - 1, other))
        shadows = {t: np.zeros_like(levels) for t, levels in candidates.items()}
        for group in groups.subsets():
            touching = len({t for t, k in group if distances[t, k] <= rules.contact_radius})
            near = len({t for t, k in group if distances[t, k] <= rules.detached_radius})
            duration = len({t for t, _ in group})
            visible = np.count_nonzero(shots[list(candidates)] == shots[min(group)[0]])
            kept, total = np.sum([areas[key] for key in group], 0)
            is_attached = touching >= rules.min_contact_fraction * duration
            is_near = is_attached or near >= rules.min_detached_fraction * visible
            if is_near and kept > rules.min_lasting_fraction * total:
                for t, k in group:
                    np.copyto(shadows[t], candidates[t], where=regions[t] == k)
        return shadows

    def complete(self, shadows: Mapping[int, np.ndarray], t: int) -> tuple[np.ndarray, float]:
        """Add to a frame's shadow the cells where other frames have it, if they are as dark.

        Returns:
            Its mask (h, w), and the fraction of its outline beyond which it seems to go on.
        """
        rules = self.rules
        gray = cv2.GaussianBlur(mean_channels(self._footage.get_colors(t)), (3, 3), 0)
        sources = self._footage.list_neighbors(t, rules.carry_gaps)
        carried = np.array([shadows[t], *(self._carry(shadows, s, t) for s in sources)])
        # What is faint may be a misalignment, unless it lasts.
        own = shadows[t] * ((shadows[t] > 2) | carried[1:3].any(0))
        shadow = (own > 0) | (np.sum(gray < carried * (carried > 2), 0) >= 2)
        shadow |= (self._carry(shadows, t - 1, t) > 0) & (self._carry(shadows, t + 1, t) > 0)
        # Limbs move, so the shadow goes on wherever it is dark near those of the other frames.
        level = np.where(shadows[t] > 2, shadows[t], carried.max(0))
        is_dark = gray < spread(level.astype(np.float32), (shadows[t] > 2) + 1e-6 * (level > 2))
        near = measure_distance(level > 2, exact=False) < rules.contact_radius * self._sizes[t]
        dark = is_dark & ~self._footage.get_masked(t)
        shadow |= keep_connected(dark & near, dilate(shadow, 1) | (carried[1:3] > 2).any(0))
        radius = rules.max_gap_cells / 2
        closed = close_gaps(shadow | self._masks[t], radius) & dilate(shadow, radius)
        # A wide penumbra fades out beyond what can be measured.
        soft = erode(own == 1, radius)
        fading = measure_distance(soft, exact=False) < radius + rules.fade_radius * self._sizes[t]
        shadow = dilate(closed, rules.margin_cells) | fading
        rim = dilate(shadow, 1) & ~shadow & ~self._footage.get_masked(t)
        return shadow, float(drop_slivers(dark, 1)[rim].sum() / max(1, rim.sum()))

    def _carry(self, regions: Mapping[int, np.ndarray], s: int, t: int) -> np.ndarray:
        """Move the levels or labels (h, w) of frame `s` to frame `t` along with the object."""
        if s not in regions or self._footage.shots[s] != self._footage.shots[t]:
            return np.zeros_like(regions[t])
        zoom = self._sizes[s] / self._sizes[t]
        shift = self._get_center(s) - 0.5 - zoom * (self._get_center(t) - 0.5)
        matrix = np.c_[zoom * np.eye(2), shift]
        size = self._footage.size[::-1]
        return cv2.warpAffine(regions[s], matrix, size, flags=cv2.WARP_INVERSE_MAP)


def _to_log(colors: np.ndarray) -> np.ndarray:
    """Take logarithms of smoothed colors, mixed with gray so that no channel is all noise."""
    mixed = cv2.transform(cv2.GaussianBlur(colors, (3, 3), 0), 0.7 * np.eye(3) + 0.1)
    return np.log(mixed + BLACK_OFFSET)
