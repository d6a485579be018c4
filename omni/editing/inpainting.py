"""Remove masked objects by copying the background from other frames.

The occluded background cannot be tracked directly. It is aligned with a homography fitted to the
unmasked pixels, plus a smooth interpolation of the residual motion.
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
"""Mask dilation that covers the soft edge of the object, at a frame height of 480 px."""

NUM_CORRESPONDENCES = 800
"""Approximate number of pixels tracked to align two frames."""

INLIER_THRESHOLD_PX = 2.0
"""RANSAC reprojection threshold of the homography."""

MIN_INLIER_FRACTION = 0.3
"""Source frames with a lower fraction of inliers are skipped."""

NEAR_SOURCE_GAPS = (1, 2, 4)
"""Frame offsets of the nearby source frames, in both directions."""

SOURCE_STRIDE_FRAMES = 8
"""Spacing of the distant source frames. Adjacent frames share them, which avoids flicker."""

MAX_SOURCE_GAP_FRAMES = 64
"""Approximate distance of the farthest regular source frame."""

NUM_EXTRA_SOURCES = 8
"""Number of evenly spaced frames tried when the regular sources leave a hole."""

HALF_WEIGHT_FRAMES = 60.0
"""Temporal distance at which the score of a source frame is halved."""

MIN_FILL_FRACTION = 0.02
"""Fraction of the mask that a source frame must fill to be used."""

BLEND_WIDTH_PX = 6
"""Width of the band in which sources are compared and blended, at an image size of 480 px."""

RESIDUAL_CELL_PX = 16
"""Cell size of the grid on which the residual motion is averaged."""

ILLUMINATION_STEP_PX = 4
"""Grid spacing of the illumination correction."""

ILLUMINATION_SIGMA_PX = 12
"""Gaussian sigma of the illumination correction."""

BLUR_SIZES_PX = (3, 5, 7, 11, 15, 21, 31)
"""Sizes of the candidate blur kernels."""

NUM_BLUR_DIRECTIONS = 8
"""Number of candidate motion blur directions over 180 degrees."""


@dataclass(frozen=True)
class InpaintedFrame:
    """A frame with the masked objects removed.

    Attributes:
        image: (H, W, 3) result in the dtype of the input, unchanged outside the dilated mask.
        unseen: (H, W) bool mask of the pixels that no frame reveals. They are inpainted spatially.
    """

    image: np.ndarray
    unseen: np.ndarray


class Inpainter:
    """Video inpainter that fills masked regions from other frames.

    Args:
        frames: T video frames (H, W, 3).
        masks: T bool masks (H, W) of the objects to remove.
        warper: Source of correspondences between the frames.
    """

    def __init__(
        self,
        frames: Sequence[np.ndarray] | np.ndarray,
        masks: Sequence[np.ndarray] | np.ndarray,
        warper: Warper,
    ):
        self.frames, self.masks, self.warper = frames, masks, warper
        flow_graph = warper.predictor.flow_graph
        # Computed lazily: a single clean plate needs only a few frames of a long video.
        self._speed = cache(lambda t: estimate_residual_speed(t, flow_graph, masks[t]))
        self._sharpness = cache(lambda t: _measure_sharpness(frames[t], ~masks[t]))

    def inpaint(self, t: int) -> InpaintedFrame:
        """Inpaint the frame with index `t`.

        Source frames are chosen greedily by coverage, sharpness and temporal distance. The blur and
        illumination of each copied region are matched to its surroundings to hide the seam.
        """
        frame, hole = self.frames[t], _dilate_mask(self.masks[t])
        if not hole.any():
            return InpaintedFrame(frame, hole)
        box = _find_padded_box(hole)
        missing, image = hole[box].copy(), frame[box].astype(np.float32)
        area = missing.sum()
        alignments = {
            s: self._align_source(t, s, hole, box) for s in _select_sources(t, len(self.frames))
        }
        uncovered = hole.copy()
        for alignment in alignments.values():
            uncovered[box] &= ~alignment.usable
        if uncovered.sum() >= MIN_FILL_FRACTION * area:
            extra = find_extra_sources(self.masks, uncovered, {t, *alignments})
            alignments |= {s: self._align_source(t, s, hole, box) for s in extra}
        while missing.any() and alignments:
            best = max(
                alignments,
                key=lambda s: (alignments[s].usable & missing).sum() * self._score_source(s, t),
            )
            alignment = alignments.pop(best)
            region = alignment.usable & missing
            if region.sum() < MIN_FILL_FRACTION * area:
                break
            source_image = cv2.remap(
                self.frames[best].astype(np.float32), *alignment.coordinates, cv2.INTER_CUBIC
            )
            context = alignment.usable & ~hole[box]
            source_image = match_blur(source_image, image, context)
            image = _blend_region(
                image, source_image, region, alignment.usable & ~missing, hole[box]
            )
            missing &= ~region
        if missing.any():
            moving = cv2.resize(self._speed(t), hole.shape[::-1])[box] > MAX_STATIC_SPEED_PX
            image = inpaint_spatial(image, missing, moving)
        filled, unseen = frame.copy(), np.zeros_like(hole)
        filled[box] = np.where(hole[box][..., None], saturate_cast(image, frame.dtype), frame[box])
        unseen[box] = missing
        return InpaintedFrame(filled, unseen)

    def _score_source(self, s: int, t: int) -> float:
        """Score frame `s` as a source for frame `t` by relative sharpness and temporal distance."""
        return min(1.0, self._sharpness(s) / self._sharpness(t)) * _compute_temporal_weight(s, t)

    def _align_source(
        self, t: int, s: int, hole: np.ndarray, box: tuple[slice, slice]
    ) -> "_Alignment":
        """Map the background inside `box` of frame `t` to source frame `s`."""
        size = hole.shape
        shape = hole[box].shape
        empty = _Alignment((np.zeros(shape, np.float32),) * 2, np.zeros(shape, bool))
        source_hole = _dilate_mask(self.masks[s])
        target_xy, source_xy = self.warper.sample_correspondences(t, s, ~hole, NUM_CORRESPONDENCES)
        valid = inside(source_xy, size)
        row, column = np.minimum(source_xy[valid][:, ::-1].astype(int), np.subtract(size, 1)).T
        valid[valid] = ~source_hole[row, column]
        if valid.sum() < 16:
            return empty
        target_xy, source_xy = target_xy[valid], source_xy[valid]
        homography, inliers = cv2.findHomography(
            target_xy, source_xy, cv2.RANSAC, INLIER_THRESHOLD_PX
        )
        if homography is None or inliers.mean() < MIN_INLIER_FRACTION:
            return empty
        grid = pixel_centers(size)[box].reshape(1, -1, 2)
        coordinates = cv2.perspectiveTransform(grid, homography).reshape(*shape, 2)
        residuals = source_xy - cv2.perspectiveTransform(target_xy[None], homography)[0]
        coordinates = coordinates + _interpolate_motion(target_xy, residuals, size)[box]
        x, y = np.moveaxis(coordinates.astype(np.float32) - np.float32(0.5), -1, 0)
        static = cv2.resize(self._speed(s), size[::-1]) < MAX_STATIC_SPEED_PX
        background = (static & ~source_hole).astype(np.float32)
        # A value near 1 means that all interpolated pixels are background.
        usable = cv2.remap(background, x, y, cv2.INTER_LINEAR, borderValue=0) > 0.99
        return _Alignment((x, y), usable)


def _select_sources(t: int, count: int) -> set[int]:
    """Return the indices of the regular source frames for frame `t` out of `count` frames."""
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
        tried: Indices of the frames to exclude.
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
            # Discount the pixels that this frame reveals, so that the next one reveals others.
            weight[free[best]] *= 0.1
            free[best] = False
    return chosen - tried


def _compute_temporal_weight(s: int, t: int) -> float:
    """Return a weight in (0, 1] that decreases with the distance between frames `s` and `t`."""
    return 1 / (1 + abs(s - t) / HALF_WEIGHT_FRAMES)


@dataclass(frozen=True)
class _Alignment:
    """Mapping from a crop of the target frame to a source frame.

    Attributes:
        coordinates: Source x and y maps for `cv2.remap`, each (h, w) float32.
        usable: (h, w) bool mask of the pixels that map to unmasked, static background.
    """

    coordinates: tuple[np.ndarray, np.ndarray]
    usable: np.ndarray


def _dilate_mask(mask: np.ndarray) -> np.ndarray:
    side = 2 * max(1, round(MASK_MARGIN_PX * mask.shape[0] / 480)) + 1
    kernel = cv2.getStructuringElement(cv2.MORPH_ELLIPSE, (side, side))
    return cv2.dilate(mask.astype(np.uint8), kernel) > 0


def _find_padded_box(mask: np.ndarray) -> tuple[slice, slice]:
    """Return the row and column slices of the padded bounding box of an (H, W) mask."""
    left, top, width, height = cv2.boundingRect(mask.astype(np.uint8))
    margin = 2 * _scale_blend_width(mask.shape[0]) + max(BLUR_SIZES_PX)
    return np.s_[
        max(0, top - margin) : top + height + margin, max(0, left - margin) : left + width + margin
    ]


def _scale_blend_width(height: int) -> int:
    return max(2, round(BLEND_WIDTH_PX * height / 480))


def _interpolate_motion(xy: np.ndarray, motion: np.ndarray, size: tuple[int, int]) -> np.ndarray:
    """Interpolate the (N, 2) motion of (N, 2) points to a smooth (H, W, 2) field."""
    rows, columns = (-(-side // RESIDUAL_CELL_PX) for side in size)
    small = length(motion) < 2 * INLIER_THRESHOLD_PX
    column, row = (xy[small] / RESIDUAL_CELL_PX).astype(int).T
    cell = np.minimum(row, rows - 1) * columns + np.minimum(column, columns - 1)
    count = rows * columns
    number = np.bincount(cell, minlength=count).reshape(rows, columns)
    sums = [np.bincount(cell, channel, count).reshape(rows, columns) for channel in motion[small].T]
    means = np.stack(sums, -1) / np.maximum(number, 1)[..., None]
    smooth = _fill_push_pull(means.astype(np.float32), number > 0)
    large = cv2.resize(
        smooth,
        (columns * RESIDUAL_CELL_PX, rows * RESIDUAL_CELL_PX),
        interpolation=cv2.INTER_LINEAR,
    )
    return large[: size[0], : size[1]]


def _blend_region(
    image: np.ndarray,
    source_image: np.ndarray,
    region: np.ndarray,
    overlap: np.ndarray,
    hole: np.ndarray,
) -> np.ndarray:
    """Copy a region into an image and match its illumination to the surroundings.

    The color differences along the boundary are interpolated into the region, which approximates
    Poisson blending (Perez et al., 2003). Seams with previously filled regions are feathered.

    Args:
        image: (h, w, 3) float32 destination.
        source_image: (h, w, 3) float32 aligned source.
        region: (h, w) bool mask of the pixels to copy.
        overlap: (h, w) bool mask of the pixels that are valid in both images.
        hole: (h, w) bool mask of the pixels that may change.
    """
    width = _scale_blend_width(max(region.shape))
    kernel = np.ones((2 * width + 1, 2 * width + 1), np.uint8)
    border = (cv2.dilate(region.astype(np.uint8), kernel) > 0) & overlap
    if not border.any():
        return np.where(region[..., None], source_image, image)
    difference = image - source_image
    error = np.abs(difference).max(-1)
    border &= error <= 2 * np.median(error[border]) + 1e-6  # reject other objects
    small = region.shape[1] // ILLUMINATION_STEP_PX + 1, region.shape[0] // ILLUMINATION_STEP_PX + 1
    weight = cv2.resize(border.astype(np.float32), small, interpolation=cv2.INTER_AREA)
    sums = cv2.resize(difference * border[..., None], small, interpolation=cv2.INTER_AREA)
    known = weight > 0
    # Blur so that misaligned texture is not mistaken for a change in illumination.
    weight, sums = (
        cv2.GaussianBlur(channel, (0, 0), ILLUMINATION_SIGMA_PX / ILLUMINATION_STEP_PX)
        for channel in (weight, sums)
    )
    offset = _fill_push_pull(sums / np.maximum(weight, 1e-6)[..., None], known)
    offset = cv2.resize(offset, region.shape[::-1], interpolation=cv2.INTER_CUBIC)
    feather = np.clip(2 * cv2.GaussianBlur(region.astype(np.float32), (0, 0), width / 2), 0, 1)
    fraction = np.where(region, 1, feather * (overlap & hole))[..., None]
    return image + fraction * (source_image + offset - image)


def _fill_push_pull(values: np.ndarray, known: np.ndarray) -> np.ndarray:
    """Fill (H, W, C) values outside the (H, W) mask `known` by pyramid interpolation."""
    weight = known.astype(np.float32)[..., None]
    if known.all() or min(known.shape) < 4:
        return values * weight + (values * weight).sum((0, 1)) / max(1, weight.sum()) * (1 - weight)
    height, width = known.shape
    size = (width + 1) // 2, (height + 1) // 2
    fraction = cv2.resize(weight, size, interpolation=cv2.INTER_AREA)[..., None]
    sums = cv2.resize(values * weight, size, interpolation=cv2.INTER_AREA)
    coarse = _fill_push_pull(sums / np.maximum(fraction, 1e-6), fraction[..., 0] > 0)
    finer = cv2.resize(coarse, (width, height), interpolation=cv2.INTER_LINEAR)
    return np.where(known[..., None], values, finer)


def inpaint_spatial(image: np.ndarray, missing: np.ndarray, moving: np.ndarray) -> np.ndarray:
    """Fill pixels from their surroundings at 8-bit precision (Telea, 2004).

    Args:
        image: (H, W, 3) float32 image with any value range.
        missing: (H, W) bool mask of the pixels to fill.
        moving: (H, W) bool mask of the pixels not to copy from, such as moving objects.

    Returns:
        The filled (H, W, 3) image.
    """
    low, high = float(image.min()), float(image.max())
    quantized = np.rint((image - low) * (255 / max(high - low, 1e-6))).astype(np.uint8)
    unknown = missing | moving if not moving.all() else missing
    filled = cv2.inpaint(quantized, unknown.astype(np.uint8), 5, cv2.INPAINT_TELEA)
    values = filled.astype(np.float32) * ((high - low) / 255) + low
    return np.where(missing[..., None], values, image)


def _measure_sharpness(image: np.ndarray, mask: np.ndarray) -> float:
    """Return the mean squared gradient of an (H, W, 3) image inside an (H, W) mask."""
    return float(_measure_gradient_energy(image[..., 1].astype(np.float32), mask).mean())


def _measure_gradient_energy(image: np.ndarray, mask: np.ndarray) -> np.ndarray:
    """Return the masked mean squared differences (4,) along x, y and the two diagonals."""
    center, inner_mask = image[1:-1, 1:-1], mask[1:-1, 1:-1]
    neighbors = image[1:-1, 2:], image[2:, 1:-1], image[2:, 2:], image[2:, :-2]
    return np.array(
        [np.square(neighbor - center)[inner_mask].sum() + 1e-6 for neighbor in neighbors]
    ) / max(1, inner_mask.sum())


def match_blur(source_image: np.ndarray, image: np.ndarray, context: np.ndarray) -> np.ndarray:
    """Blur `source_image` so that its directional gradient energy matches that of `image`.

    Both images are (h, w, 3) and are compared inside the (h, w) bool mask `context`. The source is
    returned unchanged if no blur improves the match.
    """
    target_energy = _measure_gradient_energy(image[..., 1], context)
    sharp = np.ascontiguousarray(source_image[..., 1])
    best = None
    best_error = _compare_energies(_measure_gradient_energy(sharp, context), target_energy)
    for family in _make_blur_kernels():
        previous = np.inf
        for kernel in family:
            mismatch = _compare_energies(
                _measure_gradient_energy(cv2.filter2D(sharp, -1, kernel), context), target_energy
            )
            if mismatch < best_error:
                best, best_error = kernel, mismatch
            if mismatch > previous:
                break
            previous = mismatch
    return source_image if best is None else cv2.filter2D(source_image, -1, best)


def _compare_energies(energy: np.ndarray, target_energy: np.ndarray) -> float:
    """Return the squared distance between two sets of energies on a log scale."""
    return float(np.square(np.log(energy / target_energy)).sum())


@cache
def _make_blur_kernels() -> list[list[np.ndarray]]:
    """Build families of normalized motion and defocus blur kernels, each ordered by size."""
    families: list[list[np.ndarray]] = []
    for angle in np.arange(NUM_BLUR_DIRECTIONS) * (np.pi / NUM_BLUR_DIRECTIONS):
        families.append([])
        for side in BLUR_SIZES_PX:
            line, middle = np.zeros((side, side), np.uint8), side // 2
            step = np.rint(middle * np.array([np.cos(angle), np.sin(angle)])).astype(int)
            cv2.line(line, tuple(middle - step), tuple(middle + step), 255, 1, cv2.LINE_AA)
            families[-1].append(line)
    ellipse = cv2.MORPH_ELLIPSE
    families.append([cv2.getStructuringElement(ellipse, (side, side)) for side in BLUR_SIZES_PX])
    return [[kernel / np.float32(kernel.sum()) for kernel in family] for family in families]
