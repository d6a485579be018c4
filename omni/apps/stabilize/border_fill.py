"""Render stabilized frames and fill their empty borders from other frames."""

from collections.abc import Callable, Mapping, Sequence

import cv2
import numpy as np

from omni.apps.shared.camera.alignment import Alignment
from omni.apps.shared.inpainting.spatial import inpaint_spatial
from omni.apps.stabilize.transforms import Transforms, sample_image
from omni.geometry.coords import inside
from omni.geometry.subsampling import evenly_spaced_indices
from omni.io.images.levels import saturate_cast

__all__ = ["render_stabilized_frame"]

SEAM_KERNEL = np.ones((15, 15), np.uint8)
"""Neighborhood of a filled region in which exposure is compared."""

FILL_CANDIDATES = 32
"""Number of nearby frames, and of frames spread over the shot, searched for border pixels."""

FILL_SAMPLES = 512
"""Number of missing pixels on which the coverage of a candidate frame is estimated."""

FILL_HALF_WEIGHT_FRAMES = 60.0
"""Distance in time at which the coverage of a candidate frame counts half."""

MAX_INPAINTED_FRACTION = 0.04
"""Borders that no frame covers are inpainted up to this fraction of the short side."""

FILL_ATTEMPTS = 8
"""Number of frames searched for the background behind a moving object before it is inpainted."""


def render_stabilized_frame(
    t: int,
    frames: Sequence[np.ndarray] | np.ndarray,
    transforms: Transforms,
    camera: Alignment | None = None,
    background: Callable[[int], np.ndarray] | None = None,
) -> tuple[np.ndarray, np.ndarray]:
    """Render a stabilized frame, filling its borders from other frames of the same shot.

    Args:
        t: Index of the frame.
        frames: T source frames (H, W, C).
        transforms: Stabilizing transforms.
        camera: Alignment of the background. If None, the borders stay black.
        background: Returns the (H, W) bool mask of a frame's static pixels. Defaults to all pixels.

    Returns:
        The (H, W, C) frame in the dtype of `frames`, and an (H, W) bool mask of uncovered pixels.
    """
    frame = frames[t]
    size = frames[t].shape[:2]
    source_xy = transforms.compute_source_xy(t, size)
    image, filled = sample_image(frame, source_xy)
    maps = _find_fill_sources(t, transforms, camera) if camera else {}
    covered = filled.copy()
    for attempt in range(len(maps)):
        best = _choose_fill_source(
            t, maps, source_xy, filled if attempt < FILL_ATTEMPTS else covered
        )
        if best is None:
            break
        fill_xy = cv2.perspectiveTransform(source_xy, maps.pop(best))
        fill_image, usable = sample_image(frames[best], fill_xy)
        if background is not None:
            # A value near 1 means that all interpolated pixels are background.
            usable &= sample_image(background(best).astype(np.float32), fill_xy)[0] > 0.99
        region = usable & ~filled
        seam = usable & filled & (cv2.dilate(region.astype(np.uint8), SEAM_KERNEL) > 0)
        if seam.any():  # match the exposure
            fill_image += np.median(image[seam] - fill_image[seam], axis=0)
        image[region] = fill_image[region]
        filled |= usable
        covered |= inside(fill_xy, size)
    if camera:
        kernel = np.ones((2 * round(MAX_INPAINTED_FRACTION * min(size)) + 1,) * 2)
        covered = cv2.morphologyEx(covered.astype(np.uint8), cv2.MORPH_CLOSE, kernel) > 0
    holes = covered & ~filled
    if holes.any():
        image = inpaint_spatial(image, holes, ~covered)
        filled = covered
    return saturate_cast(np.where(filled[..., None], image, 0), frame.dtype), ~filled


def _find_fill_sources(t: int, transforms: Transforms, camera: Alignment) -> dict[int, np.ndarray]:
    """Return the (3, 3) maps from frame t to the frames that may fill its borders."""
    frames = np.flatnonzero(camera.shots == camera.shots[t])
    nearest = frames[np.argsort(np.abs(frames - t))[: FILL_CANDIDATES + 1]]
    reference = frames[np.abs(transforms.matrices[frames] - np.eye(3)).sum((1, 2)).argmin()]
    sources = {
        *nearest,
        *frames[evenly_spaced_indices(len(frames), FILL_CANDIDATES)],
        reference,
    } - {t}
    return {int(s): np.linalg.solve(camera.matrices[s], camera.matrices[t]) for s in sources}


def _choose_fill_source(
    t: int, maps: Mapping[int, np.ndarray], source_xy: np.ndarray, filled: np.ndarray
) -> int | None:
    """Return the frame that best covers the (H, W, 2) positions not yet filled, or None."""
    if filled.all():
        return None
    # A thin strip beside a large area that no frame covers is only found by sampling the edge.
    edge = cv2.dilate(filled.astype(np.uint8), np.ones((3, 3))) > filled
    parts = source_xy[~filled], source_xy[edge]
    points = np.concatenate(
        [part[evenly_spaced_indices(len(part), FILL_SAMPLES)] for part in parts]
    )
    scores = {
        s: inside(cv2.perspectiveTransform(points[None], matrix), filled.shape).sum()
        / (1 + abs(s - t) / FILL_HALF_WEIGHT_FRAMES)
        for s, matrix in maps.items()
    }
    return max(scores, key=scores.__getitem__) if any(scores.values()) else None
