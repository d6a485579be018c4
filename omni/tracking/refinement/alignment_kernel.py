"""Cut and align patches on a CPU, straight from the decoded video.

This computes the same as `PatchAligner.cut` and `align`, which explain the method and serve GPUs.
A patch stays in the processor's cache throughout, which makes it several times as fast.

Shapes: N patches, P samples of a patch.
"""

from typing import NamedTuple

import numpy as np

from omni.runtime.kernels import reduction_kernel

__all__ = ["KernelSettings", "align_patches"]

_ZERO, _HALF, _ONE, _TWO, _TINY = np.array([0, 0.5, 1, 2, 1e-6], np.float32)


class KernelSettings(NamedTuple):
    """The tables of a `PatchAligner`, and the constants of its module."""

    side: int
    offsets: np.ndarray
    padded_offsets: np.ndarray
    window: np.ndarray
    precision: np.ndarray
    noise: float
    rounding: float
    samples_per_observation: float
    outlier_residual: float
    spot_deviations: float
    min_deviation: float


@reduction_kernel
def align_patches(
    video: np.ndarray,
    unit: float,
    images: np.ndarray,
    transforms: np.ndarray,
    covariance: np.ndarray,
    steps: int,
    settings: KernelSettings,
) -> np.ndarray:
    """Locate the patches of some images in others, without their spots.

    Args:
        video: Flat array with all images.
        unit: Factor that converts it to the values of the aligner.
        images: (N, 2, 4) first index, height, width and pyramid level of each template's image and
            of its target.
        transforms: (N, 2, 2, 3) affine maps from the offsets of samples to both. The second one is
            replaced by the result.
        covariance: (N, 2, 2) prior covariances of the centers, which are likewise replaced.
        steps: Number of Gauss-Newton steps.
        settings: Description of the aligner.

    Returns:
        The correlations (N,).
    """
    side, count = settings.side, len(settings.window)
    correlation = np.empty(len(images), np.float32)
    basis, work = np.ones((8, count), np.float32), np.empty((6, count), np.float32)
    values, inside, window, weight, residual, weighted = (
        work[0], work[1], work[2], work[3], work[4], work[5],
    )  # fmt: skip
    scratch = np.empty((5, (side + 2) ** 2), np.float32)
    system, stiffness, axes = np.empty((8, 11)), np.empty((2, 2)), np.empty((2, 2))
    total = np.empty(8)
    for n in range(len(images)):
        pose, spread = transforms[n, 1], covariance[n]
        padded = settings.padded_offsets
        _sample(
            video, unit, images[n, 0], transforms[n, 0], padded, scratch[3], scratch[4], scratch
        )
        _differentiate(scratch[3], scratch[4], settings, basis, window)
        _exclude_spots(basis[6], settings, window, scratch)
        xx, xy, yy = float(spread[0, 0]), float(spread[0, 1]), float(spread[1, 1])
        for i, j in np.ndindex(2, 2):
            along_x, along_y = yy * pose[0, j] - xy * pose[1, j], xx * pose[1, j] - xy * pose[0, j]
            stiffness[i, j] = (pose[0, i] * along_x + pose[1, i] * along_y) / (xx * yy - xy * xy)
            axes[i, j] = pose[i, j]
        total.fill(0)
        contrast = _ONE
        for step in range(steps):
            _sample(video, unit, images[n, 1], pose, settings.offsets, values, inside, scratch)
            noise = _ZERO
            if step == 0:
                _exclude_spots(values, settings, inside, scratch)
                for p in range(count):
                    weight[p] = window[p] = window[p] * inside[p]
            else:
                for p in range(count):
                    weighted[p] = abs(residual[p])
                scale = _average(weight, weighted, basis[7]) + settings.rounding
                inverse = np.float32(1 / (settings.outlier_residual * scale))
                for p in range(count):
                    window[p] *= inside[p]
                    weight[p] = window[p] / (_ONE + np.square(inverse * residual[p]))
                noise = _average(weight, residual, residual)
            contrast = _center(basis[6], weight, basis[7], residual)
            gain = np.sqrt(contrast / _center(values, weight, basis[7], weighted))
            for p in range(count):
                residual[p] -= gain * weighted[p]
            if step == 0:
                noise = _average(weight, residual, residual) * _HALF * _HALF
            information = 1 / (settings.samples_per_observation * (noise + settings.noise**2))
            _set_prior(settings.precision, stiffness, total, system)
            for i in range(8):
                for p in range(count):
                    weighted[p] = weight[p] * basis[i, p]
                for j in range(i + 1):
                    system[i, j] += information * _dot(weighted, basis[j])
                    system[j, i] = system[i, j]
                system[i, 8] += information * _dot(weighted, residual)
            _eliminate(system)
            for i in range(8):
                change = np.float32(system[i, 8])
                for p in range(count):
                    residual[p] -= change * basis[i, p]
                if i < 6:
                    total[i] += change
                    pose[0, i % 3] += axes[0, i // 3] * change
                    pose[1, i % 3] += axes[1, i // 3] * change
        error = max(float(_average(window, residual, residual)) - settings.noise**2, 0.0)
        correlation[n] = 1 - (error + settings.rounding**2) / (2 * contrast)
        for i, j in np.ndindex(2, 2):
            along_x = system[2, 9] * axes[j, 0] + system[2, 10] * axes[j, 1]
            along_y = system[5, 9] * axes[j, 0] + system[5, 10] * axes[j, 1]
            spread[i, j] = axes[i, 0] * along_x + axes[i, 1] * along_y
    return correlation


@reduction_kernel
def _sample(
    video: np.ndarray,
    unit: float,
    image: np.ndarray,
    transform: np.ndarray,
    offsets: np.ndarray,
    values: np.ndarray,
    inside: np.ndarray,
    scratch: np.ndarray,
) -> None:
    """Fill `values` and `inside` (P,) as a `Sampler` does, using two rows of `scratch`."""
    first, height, width, scale = image[0], image[1], image[2], np.float32(0.5 ** image[3])
    inside.fill(1)
    for axis in range(2):
        by_x, by_y = scale * transform[axis, 0], scale * transform[axis, 1]
        center, last = scale * (transform[axis, 2] - _HALF), np.float32(image[2 - axis] - 1)
        limit = last * (_ONE - _TINY)  # so that the next pixel exists
        for p in range(len(values)):
            at = center + by_x * offsets[0, p] + by_y * offsets[1, p]
            at = at if at > _ZERO else _ZERO  # also for NaN
            scratch[axis, p] = at = at if at < limit else limit
            inside[p] = min(inside[p], _TWO * min(at, limit - at))
    right, below, factor = np.uint64(width > 1), np.uint64(width * (height > 1)), np.float32(unit)
    for p in range(len(values)):
        column, row = np.int32(scratch[0, p]), np.int32(scratch[1, p])
        x, y = scratch[0, p] - np.float32(column), scratch[1, p] - np.float32(row)
        index = np.uint64(first + row * width + column)
        upper, lower = np.float32(video[index]), np.float32(video[index + below])
        upper += x * (np.float32(video[index + right]) - upper)
        lower += x * (np.float32(video[index + below + right]) - lower)
        values[p] = factor * (upper + y * (lower - upper))


@reduction_kernel
def _differentiate(
    patch: np.ndarray,
    inside: np.ndarray,
    settings: KernelSettings,
    basis: np.ndarray,
    window: np.ndarray,
) -> None:
    """Fill the derivatives (8, P) and the weights (P,) of a template from its padded samples."""
    side, stride, offsets = settings.side, settings.side + 2, settings.offsets
    for y in range(side):
        for x in range(side):
            p, corner = y * side + x, y * stride + x
            basis[2, p] = _HALF * (patch[corner + stride + 2] - patch[corner + stride])
            basis[5, p] = _HALF * (patch[corner + 2 * stride + 1] - patch[corner + 1])
            basis[6, p] = patch[corner + stride + 1]
            window[p] = settings.window[p] * inside[corner] * inside[corner + 2 * stride + 2]
    mean = _dot(basis[6], basis[7]) / np.float32(len(window))
    for p in range(len(window)):
        basis[6, p] -= mean
    for i, j in np.ndindex(2, 2):
        gradient, product = basis[3 * i + 2], basis[3 * i + j]
        for p in range(len(window)):
            product[p] = gradient[p] * offsets[j, p]


@reduction_kernel
def _exclude_spots(
    values: np.ndarray, settings: KernelSettings, weight: np.ndarray, scratch: np.ndarray
) -> None:
    """Multiply weights (P,) by `PatchAligner._weight_spots`, using three rows of `scratch`."""
    side, count, squares, widened = settings.side, len(values), scratch[0], scratch[1]
    median = _find_median(values, side, scratch[2])
    for p in range(count):
        squares[p] = np.square(values[p] - median)
    typical = _find_median(squares, side, scratch[2]) + settings.min_deviation**2
    inverse = np.float32(1 / (settings.spot_deviations**2 * (typical + squares[count // 2] / 4)))
    for axis in range(2):
        step, edge = side if axis else 1, np.float32(side // 2)
        later, widened_later = squares[step:], widened[step:]
        for p in range(count):
            widened[p] = max(squares[p], later[p] if settings.offsets[axis, p] < edge else _ZERO)
        for p in range(count - step):
            earlier = squares[p] if settings.offsets[axis, p] < edge else _ZERO
            widened_later[p] = max(widened_later[p], earlier)
        squares, widened = widened, squares
    for p in range(count):
        weight[p] /= _ONE + np.square(np.square(inverse * squares[p]))


@reduction_kernel
def _find_median(values: np.ndarray, side: int, chosen: np.ndarray) -> np.float32:
    """Return the median of the odd rows and columns of a patch (P,), which overwrite `chosen`."""
    half, low, high = side // 2, np.float32(-np.inf), np.float32(np.inf)
    for y, x in np.ndindex(half, half):
        chosen[y * half + x] = values[(2 * y + 1) * side + 2 * x + 1]
    for i in range(half * half):
        candidate = chosen[i]
        if candidate > low and candidate < high:
            smaller = 0
            for j in range(half * half):
                smaller += chosen[j] < candidate
            low, high = (candidate, high) if 2 * smaller < half * half else (low, candidate)
    return low


@reduction_kernel
def _set_prior(
    precision: np.ndarray, stiffness: np.ndarray, total: np.ndarray, system: np.ndarray
) -> None:
    """Start normal equations (8, 11), whose last two columns will give the shift's covariance."""
    system.fill(0)
    system[2, 9] = system[5, 10] = distance = 1.0
    for i, j in np.ndindex(8, 8):
        system[i, j] = precision[i, j]
        system[i, 8] -= precision[i, j] * total[j]
    for i, j in np.ndindex(2, 2):
        distance += total[3 * i + 2] * stiffness[i, j] * total[3 * j + 2]
    for i, j in np.ndindex(2, 2):
        system[3 * i + 2, 3 * j + 2] = stiffness[i, j] / distance
        system[3 * i + 2, 8] -= stiffness[i, j] / distance * total[3 * j + 2]


@reduction_kernel
def _eliminate(system: np.ndarray) -> None:
    """Replace the right-hand sides of a positive definite system (8, 11) by its solutions."""
    for k in range(8):
        inverse = 1 / system[k, k]
        for j in range(11):
            system[k, j] *= inverse
        for i in range(8):
            if i != k:
                factor = system[i, k]
                for j in range(11):
                    system[i, j] -= factor * system[k, j]


@reduction_kernel
def _center(
    values: np.ndarray, weight: np.ndarray, ones: np.ndarray, out: np.ndarray
) -> np.float32:
    """Write values (P,) without their weighted mean, and return their positive variance."""
    mean = _average(weight, values, ones)
    for p in range(len(values)):
        out[p] = values[p] - mean
    return _average(weight, out, out) + np.float32(0.01)


@reduction_kernel
def _average(weight: np.ndarray, first: np.ndarray, second: np.ndarray) -> np.float32:
    """Return the weighted mean of a product."""
    total, weights = _ZERO, _TINY
    for p in range(len(weight)):
        total += weight[p] * first[p] * second[p]
        weights += weight[p]
    return total / weights


@reduction_kernel
def _dot(first: np.ndarray, second: np.ndarray) -> np.float32:
    total = _ZERO
    for p in range(len(first)):
        total += first[p] * second[p]
    return total
