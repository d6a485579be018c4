"""Split a frame into a background and RGBA objects that reproduce it when they are composited.

Given the mattes, `I = alpha F + (1 - alpha) B` leaves the colors open. F should resemble the
object's interior, and B the frame with the objects removed. What these do not explain goes to the
layer that dominates the pixel, so the background keeps what the mattes leave out. Only the halo
that sharpening and compression draw around an object belongs to neither.
"""

import math
from collections.abc import Iterator, Sequence

import numpy as np

from omni.apps.shared.matting.video import Mattes, reshape_mattes
from omni.apps.shared.regions import extend_values, measure_distance
from omni.geometry.labels import find_bounding_box
from omni.io.images.levels import saturate_cast, white_level

__all__ = ["extract_objects", "restore_background"]

FOREGROUND_FREEDOM = 3.0
"""How much more the object's color may differ from its estimate than the background's."""

HALO_WIDTH_FRACTION = 0.007
"""Width of an object's halo, relative to the short side of the frame."""

HALO_LIMITS = (0.25, 0.18, 0.12, 0.08, 0.05, 0.03, 0.015)
"""Differences relative to white that are dropped as a halo: the first that meets `HALO_PSNR_DB`."""

HALO_PSNR_DB = 46.0
"""Accuracy with which a frame without halos still matches the original."""

COLOR_TOLERANCE = 0.015
"""Error that the composite may have, relative to a pixel's brightest channel. It keeps noise out of
the shadows."""

HIGHLIGHT_DAMPINGS = (0.3, 0.1, 0.0)
"""Slightly brightening a nearly white background takes an opaque speck. Alpha is therefore damped
where the background is this close to white, by the first value that meets `TARGET_PSNR_DB`."""

TARGET_PSNR_DB = 45.0
"""Accuracy with which the composite of the layers should reproduce a frame."""


def restore_background(
    frame: np.ndarray, clean: np.ndarray, mattes: Mattes, shadows: np.ndarray
) -> tuple[np.ndarray, np.ndarray]:
    """Complete the background layer, which differs from the frame behind objects and in shadows.

    `frame` is (H, W, 3) in its native values, and `clean` is the same with the objects and a margin
    around them removed. `shadows` are the (H, W) uint8 labels of their shadows, 0 elsewhere.
    Returns the frame without halos, and the background, both like `frame`.
    """
    total = sum(mattes.values(), np.zeros(shadows.shape, np.float32))
    background = np.where(total[..., None] > 0, clean, frame)
    frame = frame.copy()
    if total.any():
        width = max(1.5, HALO_WIDTH_FRACTION * min(total.shape))
        box = find_bounding_box(total > 0, math.ceil(width))
        is_halo = measure_distance(total[box] > 0.5) <= width
        edge = (is_halo | (total[box] > 0)) & (total[box] < 1)
        alpha = total[box][edge, None]
        interior = extend_values(frame[box], total[box] >= 0.95 * total.max())
        front, back, shown = (
            np.nan_to_num(image[edge].astype(np.float32), posinf=0, neginf=0)
            for image in (interior, clean[box], frame[box])
        )
        share = (1 - alpha) / ((FOREGROUND_FREEDOM * alpha) ** 2 + (1 - alpha) ** 2)
        change = share * (shown - alpha * front - (1 - alpha) * back)
        halo = _find_halo(change * is_halo[edge, None], 1 - alpha, frame)
        black = min(0, shown.min(initial=0))
        background[box][edge] = saturate_cast((back + change - halo).clip(black), frame.dtype)
        frame[box][edge] = saturate_cast((shown - (1 - alpha) * halo).clip(black), frame.dtype)
    if shadows.any():  # with the soft edge that the removal has taken along
        is_shadow = extend_values(shadows > 0, (shadows > 0) | (total > 0.5))
        background[is_shadow] = clean[is_shadow]
    return frame, background


def _find_halo(change: np.ndarray, weight: np.ndarray, frame: np.ndarray) -> np.ndarray:
    """Return what can be dropped of (N, 3) changes of the background, which show by (N, 1)."""
    brightest = float(np.nan_to_num(frame[::4, ::4], posinf=0).max())
    white = np.clip(brightest, 1e-6, white_level(frame.dtype))
    max_error = frame.size * white**2 * 10 ** (-HALO_PSNR_DB / 10)
    size = np.abs(change).max(1, keepdims=True) + 1e-12
    for limit in HALO_LIMITS:
        # A larger change is a neighbor that the removal has cut into, and stays whole.
        halo = change * (2 - size / (limit * white)).clip(0, 1)
        if np.square(weight * halo).sum() <= max_error:
            return halo
    return np.zeros_like(change)


def extract_objects(
    frame: np.ndarray,
    background: np.ndarray,
    mattes: Mattes,
    order: Sequence[int],
    shadows: np.ndarray,
    feather: int = 0,
) -> Iterator[tuple[int, np.ndarray]]:
    """Solve the colors of the objects of a frame, and the alpha of their shadows.

    `frame` and `background` come from `restore_background`, whose `shadows` these are, but are
    (H, W, 3) float32 in the color space in which they will be composited; white is 1. `order` lists
    all labels from back to front. The objects fade out with a border of `feather` pixels of the
    background.

    Yields:
        The label and the (H, W, 4) float32 image, with straight alpha, of each visible object.
    """
    owners = shadows.copy()
    for label, matte in mattes.items():
        owners[matte > 0] = label
    if not owners.any():
        return
    frame = np.nan_to_num(frame, posinf=1, neginf=0)
    background = np.nan_to_num(background, posinf=1, neginf=0)
    box = find_bounding_box((owners > 0) | (frame != background).any(-1), feather)
    total = sum((matte[box] for matte in mattes.values()), np.zeros_like(frame[box][..., 0]))
    max_error = frame.size * 10 ** (-TARGET_PSNR_DB / 10)
    colors, alpha = _unmix(frame[box], background[box], total.clip(max=1), max_error)
    nearest = extend_values(owners[box], owners[box] > 0)
    shares = {
        label: (mattes[label][box] if label in mattes else 0)
        + (alpha - total).clip(0) * (nearest == label)
        for label in {*mattes, *np.unique(nearest).tolist()}
    }
    if feather:
        shares = reshape_mattes(shares, 0, feather)
        feathered = np.maximum(sum(shares.values()), 1e-6)
        colors = background[box] + (colors - background[box]) * (alpha / feathered)[..., None]
    transmittance = np.ones_like(alpha)
    for label in filter(shares.__contains__, reversed(order)):
        # Where objects touch, the one in front fades out, and the one behind continues under it.
        opacity = (shares[label] / np.maximum(transmittance, 1e-6)).clip(0, 1)
        transmittance -= shares[label]
        image = np.zeros((*shadows.shape, 4), np.float32)
        image[box] = np.dstack([colors * (opacity > 0)[..., None], opacity])
        yield label, image


def _unmix(
    frame: np.ndarray, background: np.ndarray, matte: np.ndarray, max_error: float
) -> tuple[np.ndarray, np.ndarray]:
    """Return the straight colors (h, w, 3) and the alpha (h, w) of all objects together.

    Alpha exceeds the matte where no valid color would explain the frame, as in shadows (Smith and
    Blinn, Blue Screen Matting, 1996). `max_error` is the sum of squared errors that damping may
    leave in the composite.
    """
    black = min(0.0, float(frame.min()))
    white = max(1.0, float(frame.max()))
    difference = frame - background
    excess = np.abs(difference) - COLOR_TOLERANCE * np.abs(frame).max(-1, keepdims=True)
    headroom = np.where(difference > 0, white - background, background - black)
    for damping in HIGHLIGHT_DAMPINGS:
        penalty = np.float32(damping**2) * (difference > 0)
        needed = excess * headroom / (headroom**2 + penalty + 1e-12)
        alpha = needed.max(-1).clip(matte, 1)[..., None]
        colors = (frame + difference * (1 / np.maximum(alpha, 1e-6) - 1)).clip(black, white)
        if np.square(alpha * (colors - background) - difference).sum() <= max_error:
            break
    return colors, alpha[..., 0]
