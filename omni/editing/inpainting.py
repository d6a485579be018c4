"""What lies behind a masked thing, from frames in which it is seen.

The surface behind cannot be followed from the frame that hides it. So a homography leads there,
from what is followed around the mask, and what is left of the motion there is continued smoothly.
Letters: H x W the size of a frame.
"""

from collections.abc import Sequence
from dataclasses import dataclass
from functools import cache

import cv2
import numpy as np

from omni.editing.motion_cues import MAX_STATIC_SPEED_PX, estimate_residual_speed
from omni.editing.warper import Warper
from omni.geometry.coords import inside, length, pixel_centers
from omni.io.images.levels import saturate_cast

__all__ = ["InpaintedFrame", "Inpainter", "match_blur", "inpaint_spatial"]

MASK_MARGIN_PX = 4
"""Pixels around a mask, at a height of 480, that still show some of the thing."""

NUM_CORRESPONDENCES = 800
"""About as many pixels around the mask are followed to another frame."""

INLIER_THRESHOLD_PX, MIN_INLIER_FRACTION = 2.0, 0.3
"""Pixels within which a homography meets a point that is followed, and least share of them."""

NEAR_SOURCE_GAPS, SOURCE_STRIDE_FRAMES, MAX_SOURCE_GAP_FRAMES = (1, 2, 4), 8, 64
"""Frames before and after that are looked at, and the distance of those further away: these are the
same ones for neighbouring frames, so that the picture does not change from one to the next."""

NUM_EXTRA_SOURCES = 8
"""Evenly spaced frames that are tried where those leave a hole."""

HALF_WEIGHT_FRAMES = 60.0
"""Distance in frames at which a source counts half as much."""

MIN_FILL_FRACTION = 0.02
"""Share of the mask that a further source must add."""

BLEND_WIDTH_PX = 6
"""Width in pixels, at a height of 480, of what is compared around a region, and over which two
sources are blended."""

RESIDUAL_CELL_PX = 16
"""Pixels over which the motion that a homography leaves is the same."""

ILLUMINATION_STEP_PX, ILLUMINATION_SIGMA_PX = 4, 12
"""Pixels from one value of light to the next, and over which it is averaged (Gaussian)."""

BLUR_SIZES_PX = (3, 5, 7, 11, 15, 21, 31)
"""Of the blurs that are tried, pixels."""

NUM_BLUR_DIRECTIONS = 8
"""Of the motion blurs among them, over half a turn."""


@dataclass(frozen=True)
class InpaintedFrame:
    """A frame without what was masked.

    Attributes:
        picture: (H, W, 3) in the values of the plate, which it is outside of the mask.
        unseen: (H, W) bool, what no frame shows, continued from its surroundings.
    """

    image: np.ndarray
    unseen: np.ndarray


class Inpainter:
    """Replaces what is masked by what other frames show behind it.

    Args:
        plates: T frames (H, W, 3).
        masks: T masks (H, W) bool.
        warper: of the run of the video.
    """

    def __init__(
        self,
        plates: Sequence[np.ndarray] | np.ndarray,
        masks: Sequence[np.ndarray] | np.ndarray,
        warper: Warper,
    ):
        self.plates, self.masks, self.warper = plates, masks, warper
        links = warper.predictor.flow_graph
        # Of the frames that are looked at alone: a single still needs few of a long video.
        self._speed = cache(lambda t: estimate_residual_speed(t, links, masks[t]))
        self._detail = cache(lambda t: _measure_sharpness(plates[t], ~masks[t]))

    def inpaint(self, t: int) -> InpaintedFrame:
        """One frame, counted from 0.

        Whole regions come from one source, the nearest and sharpest that shows much of what is
        missing. Its light and its blur are matched around the region, so that no seam shows.
        """
        plate, hole = self.plates[t], _dilate_mask(self.masks[t])
        if not hole.any():
            return InpaintedFrame(plate, hole)
        box = _find_padded_box(hole)
        missing, picture = hole[box].copy(), plate[box].astype(np.float32)
        area = missing.sum()
        views = {s: self._view(t, s, hole, box) for s in _select_sources(t, len(self.plates))}
        uncovered = hole.copy()
        for view in views.values():
            uncovered[box] &= ~view.seen
        if uncovered.sum() >= MIN_FILL_FRACTION * area:
            extra = find_extra_sources(self.masks, uncovered, {t, *views})
            views |= {s: self._view(t, s, hole, box) for s in extra}
        while missing.any() and views:
            best = max(views, key=lambda s: (views[s].seen & missing).sum() * self._worth(s, t))
            view = views.pop(best)
            region = view.seen & missing
            if region.sum() < MIN_FILL_FRACTION * area:
                break
            other = cv2.remap(self.plates[best].astype(np.float32), *view.places, cv2.INTER_CUBIC)
            around = view.seen & ~hole[box]
            other = match_blur(other, picture, around)
            picture = _blend_region(picture, other, region, view.seen & ~missing, hole[box])
            missing &= ~region
        if missing.any():
            moves = cv2.resize(self._speed(t), hole.shape[::-1])[box] > MAX_STATIC_SPEED_PX
            picture = inpaint_spatial(picture, missing, moves)
        filled, unseen = plate.copy(), np.zeros_like(hole)
        filled[box] = np.where(
            hole[box][..., None], saturate_cast(picture, plate.dtype), plate[box]
        )
        unseen[box] = missing
        return InpaintedFrame(filled, unseen)

    def _worth(self, s: int, t: int) -> float:
        """How much a source counts for frame t, by its distance and if it is less sharp."""
        return min(1.0, self._detail(s) / self._detail(t)) * _compute_temporal_weight(s, t)

    def _view(self, t: int, s: int, hole: np.ndarray, box: tuple[slice, slice]) -> "_Alignment":
        """Where frame s shows what frame t would see of its background in a part of it."""
        size = hole.shape
        shape = hole[box].shape
        nothing = _Alignment((np.zeros(shape, np.float32),) * 2, np.zeros(shape, bool))
        hidden = _dilate_mask(self.masks[s])
        here, there = self.warper.sample_correspondences(t, s, ~hole, NUM_CORRESPONDENCES)
        shown = inside(there, size)
        row, column = np.minimum(there[shown][:, ::-1].astype(int), np.subtract(size, 1)).T
        shown[shown] = ~hidden[row, column]
        if shown.sum() < 16:
            return nothing
        here, there = here[shown], there[shown]
        homography, met = cv2.findHomography(here, there, cv2.RANSAC, INLIER_THRESHOLD_PX)
        if homography is None or met.mean() < MIN_INLIER_FRACTION:
            return nothing
        grid = pixel_centers(size)[box].reshape(1, -1, 2)
        places = cv2.perspectiveTransform(grid, homography).reshape(*shape, 2)
        left = there - cv2.perspectiveTransform(here[None], homography)[0]
        places = places + _interpolate_motion(here, left, size)[box]
        x, y = np.moveaxis(places.astype(np.float32) - np.float32(0.5), -1, 0)
        still = cv2.resize(self._speed(s), size[::-1]) < MAX_STATIC_SPEED_PX
        behind = (still & ~hidden).astype(np.float32)
        seen = cv2.remap(behind, x, y, cv2.INTER_LINEAR, borderValue=0) > 0.99
        return _Alignment((x, y), seen)


def _select_sources(t: int, count: int) -> set[int]:
    """Frames, of so many, in which what frame t does not show is looked for."""
    near = [t + step for gap in NEAR_SOURCE_GAPS for step in (-gap, gap)]
    far = [
        (t // SOURCE_STRIDE_FRAMES + step) * SOURCE_STRIDE_FRAMES
        for step in range(
            -MAX_SOURCE_GAP_FRAMES // SOURCE_STRIDE_FRAMES,
            MAX_SOURCE_GAP_FRAMES // SOURCE_STRIDE_FRAMES,
        )
    ]
    return {s for s in near + far if 0 <= s < count and s != t}


def find_extra_sources(
    masks: Sequence[np.ndarray] | np.ndarray, missing: np.ndarray, tried: set[int]
) -> set[int]:
    """Choose frames from the whole video that may show pixels that the usual sources do not.

    Aligning every pair of frames would take quadratic time. Evenly spaced frames serve a moving
    camera; the frames whose masks have moved off the pixels serve a static one.

    Args:
        masks: T masks (H, W) bool.
        missing: (H, W) bool, the pixels to fill.
        tried: frames to leave out.
    """
    chosen = set(np.linspace(0, len(masks) - 1, NUM_EXTRA_SOURCES).astype(int).tolist())
    rows, columns = np.argwhere(missing)[:: 1 + int(missing.sum()) // NUM_CORRESPONDENCES].T
    free = np.array([~mask[rows, columns] for mask in masks])
    free[list(tried)] = False
    weight = np.ones(len(rows))
    for _ in range(NUM_EXTRA_SOURCES // 2):
        best = int((free @ weight).argmax())
        if free[best].any():
            chosen.add(best)
            weight[free[best]] *= 0.1
            free[best] = False
    return chosen - tried


def _compute_temporal_weight(s: int, t: int) -> float:
    """How much frame s counts as a source for frame t by their distance, at most 1."""
    return 1 / (1 + abs(s - t) / HALF_WEIGHT_FRAMES)


@dataclass(frozen=True)
class _Alignment:
    """A part of a frame, seen in another one.

    Attributes:
        places: x and y (r, c) float32 there, as `cv2.remap` takes them.
        seen: (r, c) bool, where it shows what is behind.
    """

    places: tuple[np.ndarray, np.ndarray]
    seen: np.ndarray


def _dilate_mask(mask: np.ndarray) -> np.ndarray:
    side = 2 * max(1, round(MASK_MARGIN_PX * mask.shape[0] / 480)) + 1
    box = cv2.getStructuringElement(cv2.MORPH_ELLIPSE, (side, side))
    return cv2.dilate(mask.astype(np.uint8), box) > 0


def _find_padded_box(mask: np.ndarray) -> tuple[slice, slice]:
    """The part of a frame that holds a mask (H, W), and some of what is around it."""
    left, top, width, height = cv2.boundingRect(mask.astype(np.uint8))
    margin = 2 * _scale_blend_width(mask.shape[0]) + max(BLUR_SIZES_PX)
    return np.s_[
        max(0, top - margin) : top + height + margin, max(0, left - margin) : left + width + margin
    ]


def _scale_blend_width(height: int) -> int:
    return max(2, round(BLEND_WIDTH_PX * height / 480))


def _interpolate_motion(xy: np.ndarray, motion: np.ndarray, size: tuple[int, int]) -> np.ndarray:
    """Motion (H, W, 2) that goes on smoothly from that (n, 2) of some points (n, 2)."""
    rows, columns = (-(-side // RESIDUAL_CELL_PX) for side in size)
    small = length(motion) < 2 * INLIER_THRESHOLD_PX
    column, row = (xy[small] / RESIDUAL_CELL_PX).astype(int).T
    cell, count = (
        np.minimum(row, rows - 1) * columns + np.minimum(column, columns - 1),
        rows * columns,
    )
    number = np.bincount(cell, minlength=count).reshape(rows, columns)
    sums = [np.bincount(cell, each, count).reshape(rows, columns) for each in motion[small].T]
    means = np.stack(sums, -1) / np.maximum(number, 1)[..., None]
    smooth = _fill_push_pull(means.astype(np.float32), number > 0)
    large = cv2.resize(
        smooth,
        (columns * RESIDUAL_CELL_PX, rows * RESIDUAL_CELL_PX),
        interpolation=cv2.INTER_LINEAR,
    )
    return large[: size[0], : size[1]]


def _blend_region(
    picture: np.ndarray,
    other: np.ndarray,
    region: np.ndarray,
    shared: np.ndarray,
    hole: np.ndarray,
) -> np.ndarray:
    """A picture with a region from another one, in the light that is around it.

    The differences along the border of the region are continued smoothly into it, which is nearly
    what Poisson blending does (Perez et al., 2003). Over what other sources have filled before it
    is blended.

    Args:
        picture: (h, w, 3) float32.
        other: the same, which shows the region.
        region: (h, w) bool.
        shared: (h, w) bool, where both show the same.
        hole: (h, w) bool, what may be changed.
    """
    width = _scale_blend_width(max(region.shape))
    box = np.ones((2 * width + 1, 2 * width + 1), np.uint8)
    border = (cv2.dilate(region.astype(np.uint8), box) > 0) & shared
    if not border.any():
        return np.where(region[..., None], other, picture)
    difference = picture - other
    away = np.abs(difference).max(-1)
    border &= away <= 2 * np.median(away[border]) + 1e-6  # not where something else is seen
    small = region.shape[1] // ILLUMINATION_STEP_PX + 1, region.shape[0] // ILLUMINATION_STEP_PX + 1
    weight = cv2.resize(border.astype(np.float32), small, interpolation=cv2.INTER_AREA)
    sums = cv2.resize(difference * border[..., None], small, interpolation=cv2.INTER_AREA)
    known = weight > 0
    # Texture that does not quite meet is no light.
    weight, sums = (
        cv2.GaussianBlur(each, (0, 0), ILLUMINATION_SIGMA_PX / ILLUMINATION_STEP_PX)
        for each in (weight, sums)
    )
    light = _fill_push_pull(sums / np.maximum(weight, 1e-6)[..., None], known)
    light = cv2.resize(light, region.shape[::-1], interpolation=cv2.INTER_CUBIC)
    near = np.clip(2 * cv2.GaussianBlur(region.astype(np.float32), (0, 0), width / 2), 0, 1)
    share = np.where(region, 1, near * (shared & hole))[..., None]
    return picture + share * (other + light - picture)


def _fill_push_pull(values: np.ndarray, known: np.ndarray) -> np.ndarray:
    """Values (H, W, C) where they are known, and smooth between, from coarse to fine."""
    weight = known.astype(np.float32)[..., None]
    if known.all() or min(known.shape) < 4:
        return values * weight + (values * weight).sum((0, 1)) / max(1, weight.sum()) * (1 - weight)
    height, width = known.shape
    size = (width + 1) // 2, (height + 1) // 2
    share = cv2.resize(weight, size, interpolation=cv2.INTER_AREA)[..., None]
    sums = cv2.resize(values * weight, size, interpolation=cv2.INTER_AREA)
    coarse = _fill_push_pull(sums / np.maximum(share, 1e-6), share[..., 0] > 0)
    finer = cv2.resize(coarse, (width, height), interpolation=cv2.INTER_LINEAR)
    return np.where(known[..., None], values, finer)


def inpaint_spatial(picture: np.ndarray, missing: np.ndarray, moves: np.ndarray) -> np.ndarray:
    """What no frame shows, continued from around it by OpenCV, in 8 bits, and in its own values;
    what moves on its own is not what is behind.
    """
    low, high = float(picture.min()), float(picture.max())
    shown = np.rint((picture - low) * (255 / max(high - low, 1e-6))).astype(np.uint8)
    unknown = missing | moves if not moves.all() else missing
    filled = cv2.inpaint(shown, unknown.astype(np.uint8), 5, cv2.INPAINT_TELEA)
    values = filled.astype(np.float32) * ((high - low) / 255) + low
    return np.where(missing[..., None], values, picture)


def _measure_sharpness(picture: np.ndarray, where: np.ndarray) -> float:
    """How strong the edges of a picture (H, W, 3) are where (H, W) bool."""
    return float(_measure_gradient_energy(picture[..., 1].astype(np.float32), where).mean())


def _measure_gradient_energy(picture: np.ndarray, where: np.ndarray) -> np.ndarray:
    """Mean square differences (4,) of neighbours in a picture (H, W), along, across and diagonally,
    where (H, W) bool.
    """
    before, some = picture[1:-1, 1:-1], where[1:-1, 1:-1]
    ends = picture[1:-1, 2:], picture[2:, 1:-1], picture[2:, 2:], picture[2:, :-2]
    return np.array([np.square(end - before)[some].sum() + 1e-6 for end in ends]) / max(
        1, some.sum()
    )


def match_blur(other: np.ndarray, picture: np.ndarray, around: np.ndarray) -> np.ndarray:
    """Another picture (h, w, 3), blurred so that its edges are as strong in every direction as
    those of a picture (h, w, 3) are around (h, w) bool.
    """
    wanted, sharp = (
        _measure_gradient_energy(picture[..., 1], around),
        np.ascontiguousarray(other[..., 1]),
    )
    best, least = None, _compare_energies(_measure_gradient_energy(sharp, around), wanted)
    for shape in _make_blur_kernels():
        before = np.inf
        for kernel in shape:
            found = _compare_energies(
                _measure_gradient_energy(cv2.filter2D(sharp, -1, kernel), around), wanted
            )
            if found < least:
                best, least = kernel, found
            if found > before:
                break
            before = found
    return other if best is None else cv2.filter2D(other, -1, best)


def _compare_energies(edges: np.ndarray, wanted: np.ndarray) -> float:
    return float(np.square(np.log(edges / wanted)).sum())


@cache
def _make_blur_kernels() -> list[list[np.ndarray]]:
    """Motion and focus blurs (k, k) that sum to 1: of each kind several, the weaker ones first."""
    found: list[list[np.ndarray]] = []
    for angle in np.arange(NUM_BLUR_DIRECTIONS) * (np.pi / NUM_BLUR_DIRECTIONS):
        found.append([])
        for side in BLUR_SIZES_PX:
            line, middle = np.zeros((side, side), np.uint8), side // 2
            step = np.rint(middle * np.array([np.cos(angle), np.sin(angle)])).astype(int)
            cv2.line(line, tuple(middle - step), tuple(middle + step), 255, 1, cv2.LINE_AA)
            found[-1].append(line)
    ellipse = cv2.MORPH_ELLIPSE
    found.append([cv2.getStructuringElement(ellipse, (side, side)) for side in BLUR_SIZES_PX])
    return [[kernel / np.float32(kernel.sum()) for kernel in kind] for kind in found]
