"""Find the edit in a changed copy of a frame, despite compression and a global color shift.

An exact copy is compared pixel by pixel. Otherwise a robust fit explains the color shift, and
compressing the frame as strongly as the copy predicts the local size of the artifacts. Images are
(H, W, 3) float32 RGB with white at 1 unless stated otherwise.
"""

from itertools import permutations

import cv2
import numpy as np

from omni.apps.shared.regions import keep_connected
from omni.geometry.labels import dilate_square, erode_square
from omni.io.images.levels import white_level

__all__ = ["extract_edit"]

LEVEL = 1 / 255
"""One step of an 8-bit image."""

MIN_EXACT_FRACTION = 0.2
"""Fraction of the frame's detail that must be identical for a copy to count as exact."""

MAX_FIT_ERROR = 6 * LEVEL
"""Error of the color fit (20th percentile) above which the whole copy has been repainted."""

JPEG_QUALITIES = (100, 95, 90, 85, 75, 60, 45, 30)
"""JPEG qualities that are tried in turn to explain the noise of a painted copy."""

FIT_SAMPLES = 10_000
"""Number of pixels to which a global color shift is fitted."""

MAX_RETOUCH_CONTRAST = 40 * LEVEL
"""Stronger paint, such as lettering, is found pixel by pixel and keeps its gaps."""

MAX_GAP_PX = 8
"""Widest gap that is filled in a retouched region, where old and new texture agree by chance."""

SCALES = ((0.0, 5 * LEVEL), (1.0, 3 * LEVEL), (3.0, 2 * LEVEL))
"""Gaussian sigma in pixels, and the smallest difference that counts as an edit at that scale."""

LUMA_WEIGHTS = ((0.299, 0.587, 0.114), (0.2126, 0.7152, 0.0722), (0.2627, 0.678, 0.0593))
"""BT.601, BT.709 and BT.2020, which programs confuse when they grab a frame."""


def extract_edit(frame: np.ndarray, copy: np.ndarray) -> tuple[np.ndarray, np.ndarray]:
    """Separate an edit from the frame that it was made on.

    The frame and its edited copy are (H, W, 3) uint8, uint16 or float32, on one scale of values.

    Returns:
        The copy's colors (H, W, 3) without the global color shift, on the frame's scale, and the
        edit's alpha (H, W) in [0, 1]; both float32.
    """
    colors = copy.astype(np.float32)
    before, after = np.nan_to_num(np.stack([frame, colors]), posinf=0, neginf=0)
    # High-bit-depth images rarely span the range of their dtype.
    white = 255.0 if frame.dtype == np.uint8 else float(np.percentile(before, 99)) or 1.0
    before = before / white
    after = after / white
    difference = np.abs(after - before).max(-1)
    expected = None if _is_exact(before, difference) else _match_colors(before, after)
    if expected is None:
        edited = keep_connected(difference > 1.5 * LEVEL, difference > 3.5 * LEVEL)
        return colors, edited.astype(np.float32)
    if np.percentile(np.abs(_sample(expected) - _sample(before)), 99) > 2 * LEVEL:
        inverse = _fit_shift(_sample(expected), _sample(before))
        colors = (_apply_shift(after, inverse) * white).astype(np.float32)
        if frame.dtype.kind == "u":
            colors = colors.clip(0, white_level(frame.dtype))
    return colors, _detect_changes(expected, after).astype(np.float32)


def _is_exact(frame: np.ndarray, difference: np.ndarray) -> bool:
    """Test for exactness on colorful detail: gray and flat areas survive most conversions."""
    saturation = np.ptp(frame.clip(0, 1), axis=-1)
    weight = saturation * _local_range(saturation) + 1e-6 * _local_range(frame[..., 1]) + 1e-12
    same = _dilate(difference, 2) < 0.6 * LEVEL
    return bool(weight[same].sum() > MIN_EXACT_FRACTION * weight.sum())


def _match_colors(frame: np.ndarray, copy: np.ndarray) -> np.ndarray | None:
    """Apply the copy's global color shift to the frame; return None if no shift explains it."""
    detailed = _find_detail(frame)
    source = _sample(_blur(frame, 2.5)[detailed])
    target = _sample(_blur(copy, 2.5)[detailed])
    low = min(0.0, float(copy.min()))
    high = max(1.0, float(copy.max()))

    def measure_error(predicted: np.ndarray) -> np.ndarray:
        return np.abs(predicted.clip(low, high) - target).max(-1)

    def measure_cost(predicted: np.ndarray) -> float:
        return float(np.minimum(measure_error(predicted), 4 * LEVEL).mean())

    mixups = [np.linalg.solve(a, b) for a, b in permutations(map(_ycc_matrix, LUMA_WEIGHTS), 2)]
    nearest = min([source, *(source @ matrix.T for matrix in mixups)], key=measure_cost)
    best = None
    best_cost = np.inf
    for predicted in nearest, _apply_shift(source, _fit_shift(source, target)):
        for _ in range(10):
            error = measure_error(predicted)
            cutoff = min(4 * np.percentile(error, 30) + 2 * LEVEL, 2 * MAX_FIT_ERROR)
            shift = _fit_shift(source, target, np.maximum(1 - (error / cutoff) ** 2, 0) ** 2)
            predicted = _apply_shift(source, shift)
        # Flat paint over most of the frame also fits well, by discarding all contrast.
        keeps_contrast = (predicted.std(0) >= 0.4 * source.std(0)).all()
        fits = np.percentile(measure_error(predicted), 20) < MAX_FIT_ERROR
        if keeps_contrast and fits and measure_cost(predicted) < best_cost - LEVEL:
            best = shift
            best_cost = measure_cost(predicted)
    if best is None:
        return None
    # Compression alone mutes fine color detail, which resembles a slight shift.
    shifted_errors = measure_error(_apply_shift(source, best))
    is_explained = shifted_errors < MAX_FIT_ERROR
    shifted = shifted_errors[is_explained].mean()
    unshifted = measure_error(source)[is_explained].mean()
    return frame if unshifted < 1.3 * shifted else _apply_shift(frame, best).clip(low, high)


def _shift_basis(colors: np.ndarray, channel: int) -> np.ndarray:
    """Return the terms (..., 6) of an affine color map plus a tone curve for one channel."""
    value = colors[..., channel, None].clip(0, 1)
    curve = np.sqrt(value) - value, value * (1 - value)
    return np.concatenate([colors, np.ones_like(value), *curve], -1)


def _fit_shift(
    source: np.ndarray, target: np.ndarray, weight: np.ndarray | float = 1.0
) -> np.ndarray:
    """Fit coefficients (3, 6) that map colors (N, 3) to others, ignoring clipped values."""
    rows = []
    for channel in range(3):
        basis = _shift_basis(source, channel).astype(np.float64)
        pair = np.stack([source[:, channel], target[:, channel]])
        unclipped = ((pair > LEVEL) & (np.abs(pair - 1) > LEVEL)).all(0)
        weighted = basis.T * (weight * unclipped)
        ridge = 2e-6 * len(source) * np.eye(6)  # no shift for colors that the frame lacks
        rows.append(np.linalg.solve(weighted @ basis + ridge, weighted @ (pair[1] - pair[0])))
    return np.array(rows, np.float32)


def _apply_shift(colors: np.ndarray, shift: np.ndarray) -> np.ndarray:
    return colors + np.stack([_shift_basis(colors, c) @ shift[c] for c in range(3)], -1)


def _detect_changes(expected: np.ndarray, copy: np.ndarray) -> np.ndarray:
    """Mark (H, W) the differences that exceed compression artifacts, from fine to coarse."""
    difference = _to_ycc(copy - expected)
    detailed = _find_detail(expected)
    similar = np.abs(_blur(difference, 1.5)).max(-1) < 2 * MAX_FIT_ERROR
    if (detailed & similar).any():
        detailed &= similar

    def estimate_sigma(error: np.ndarray) -> np.ndarray:
        """Estimate the noise despite large edits: 33% of Gaussian errors lie within 0.43 sigma."""
        return np.percentile(np.abs(_sample(error[detailed])), 33, axis=0) / 0.43

    noise = estimate_sigma(difference)[0]
    # Find a JPEG quality whose luma artifacts explain at least 90% of the observed noise.
    for quality in JPEG_QUALITIES:
        artifacts = _simulate_jpeg_error(expected, quality)
        if estimate_sigma(artifacts)[0] >= 0.9 * noise:
            break
    # The edit's own edges ring throughout their compression blocks.
    edges = _dilate(np.abs(difference - _blur(difference, 1.5)), 12)
    ringing = np.minimum(0.5 * edges, (100 - quality) * LEVEL)
    edited = np.zeros(detailed.shape, bool)
    for sigma, floor in SCALES:
        error = _blur(difference * ~dilate_square(edited, 1)[..., None], sigma)
        local = _dilate(np.abs(_blur(artifacts, sigma)), 4)
        limit = floor + 1.5 * local + 2 * estimate_sigma(_blur(difference, sigma))
        score = (np.abs(error) / np.maximum(limit, 2 * ringing / (1 + sigma) ** 1.5)).max(-1)
        # Hysteresis: grow from pixels above the limit into those above 60% of it.
        edited |= keep_connected(score > 0.6, score > 1)
    # Compressing the copy on a shifted block grid predicts the ringing around painted strokes.
    padded = np.pad(copy, ((3, 0), (3, 0), (0, 0)), "edge")
    errors = artifacts[..., 0], _simulate_jpeg_error(padded, quality)[3:, 3:, 0]
    variance = np.maximum(*(_blur(error**2, 2.5) for error in errors))
    faint = _dilate(np.abs(_blur(difference, 1.0)).max(-1), 3) < MAX_RETOUCH_CONTRAST
    return _close(edited | _find_regions(difference[..., 0], np.sqrt(variance), edited & faint), 1)


def _find_regions(difference: np.ndarray, noise: np.ndarray, seeds: np.ndarray) -> np.ndarray:
    """Extend `seeds` to the areas where most pixels differ by more than `noise`; all (H, W).

    The difference between two textures alternates in sign, so blurring cancels it. A vote among
    neighbors finds it, and a thin stroke cannot win that vote however strong it is.
    """
    votes = (np.abs(difference) > 1.2 * noise + LEVEL).astype(np.float32)
    vote_fraction = _blur(votes, 3.0)
    regions = keep_connected(vote_fraction > 0.35, seeds & (vote_fraction > 0.65))
    return _close(regions & (votes > 0), MAX_GAP_PX // 2)


def _simulate_jpeg_error(image: np.ndarray, quality: int) -> np.ndarray:
    """Return the error (H, W, 3) in YCbCr that JPEG compression adds to an image."""
    clipped = image.clip(0, 1)
    bgr = np.rint(clipped[..., ::-1] * 255).astype(np.uint8)
    encoded = cv2.imencode(".jpg", bgr, [cv2.IMWRITE_JPEG_QUALITY, quality])[1]
    decoded = np.asarray(cv2.imdecode(encoded, cv2.IMREAD_COLOR), np.float32)
    return _to_ycc(decoded[..., ::-1] / 255 - clipped)


def _find_detail(image: np.ndarray) -> np.ndarray:
    """Mark (H, W) all but flat areas, such as letterbox bars, which would bias the statistics."""
    detailed = _local_range(image[..., 1]) > 1.5 * LEVEL
    return detailed if detailed.mean() > 0.02 else np.ones_like(detailed)


def _ycc_matrix(luma: tuple[float, float, float]) -> np.ndarray:
    red, _, blue = (np.eye(3) - luma) / (2 - 2 * np.array(luma))[:, None]
    return np.array([luma, blue, red], np.float32)


def _to_ycc(image: np.ndarray) -> np.ndarray:
    return cv2.transform(image, _ycc_matrix(LUMA_WEIGHTS[0]))


def _sample(image: np.ndarray) -> np.ndarray:
    """Draw a reproducible random sample of pixel colors."""
    pixels = image.reshape(-1, 3)
    return pixels[np.random.default_rng(0).integers(len(pixels), size=FIT_SAMPLES)]


def _blur(image: np.ndarray, sigma: float) -> np.ndarray:
    return cv2.GaussianBlur(image, (0, 0), sigma) if sigma else image


def _dilate(image: np.ndarray, radius: int) -> np.ndarray:
    return cv2.dilate(image.astype(np.float32), np.ones((2 * radius + 1,) * 2, np.uint8))


def _close(mask: np.ndarray, radius: int) -> np.ndarray:
    """Fill small gaps in a mask by morphological closing."""
    return erode_square(dilate_square(mask, radius), radius)


def _local_range(image: np.ndarray) -> np.ndarray:
    """Return the maximum minus the minimum of each 3x3 neighborhood."""
    return _dilate(image, 1) + _dilate(-image, 1)
