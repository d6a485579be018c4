"""Cut and align patches on a CPU, straight from the decoded video.

This computes the same as `PatchAligner.cut` and `align`, which explain the method and serve GPUs.
All buffers of a patch are fields of one record. They stay in the processor's cache, and the
compiler knows their lengths and that they do not overlap, so it vectorizes the loops.

The samples of a patch are stored row by row, with the two columns that its gradients need. These
have no weight. Neighbors thus lie at constant offsets. All helpers are inlined into their callers.

Shapes: N patches, P samples of a patch.
"""

import math
from typing import Any

import numpy as np

from omni.runtime.kernels import reduction_kernel
from omni.tracking.refinement import alignment

__all__ = ["PATCH_RADIUS", "align_patches", "make_workspace"]

PATCH_RADIUS = 7
"""Number of samples on each side of a patch's center. The kernel is compiled for it."""

_SIDE = 2 * PATCH_RADIUS + 1
"""Number of samples along each side of a patch."""

_STRIDE = _SIDE + 2
"""Length of a stored row. A padded patch also has this many rows."""

_FIRST = _STRIDE + 1
"""Index of a patch's first sample within the padded patch."""

_CENTER = PATCH_RADIUS * _FIRST
"""Index of a patch's center, counted from its first sample."""

_NUM_RANKED = PATCH_RADIUS**2
"""Number of samples, in every other row and column, from which quartiles are estimated."""

_VECTOR = 32
"""Multiple to which the lengths of buffers are rounded up, so that loops take whole vectors."""

_COUNT = _VECTOR * math.ceil(_SIDE * _STRIDE / _VECTOR)
"""Length of a buffer for a patch."""

_PADDED = _VECTOR * math.ceil(_STRIDE**2 / _VECTOR)
"""Length of a buffer for a padded patch."""

_RANKS = _VECTOR * math.ceil(_NUM_RANKED / _VECTOR)
"""Length of a buffer for the ranked samples."""

_CACHE_LINE_BYTES = 64
"""Alignment of the workspace in memory."""

_SHIFT_X, _SHIFT_Y = 2, 5
"""Indices of the shift among the eight unknowns."""

_GAIN = 6
"""Index of the gain. The derivative by it is the zero-mean patch itself."""

_STEP = 8
"""Column of `system`, after the Hessian, that holds the gradient and, once solved, the step."""

_COV_X, _COV_Y = 9, 10
"""Columns of the solved `system` that hold the covariances of the unknowns with the shift."""

_NUM_COLUMNS = 11
"""Number of columns of `system`."""

# Plain literals would promote the arithmetic to 64 bits.
_ZERO = np.float32(0)
_HALF = np.float32(0.5)
_ONE = np.float32(1)
_TWO = np.float32(2)
_TINY = np.float32(1e-6)

_CONSTANTS = {
    "noise": alignment.NOISE_GRAY_LEVELS,
    "rounding": alignment.ROUNDING_GRAY_LEVELS,
    "samples_per_observation": alignment.SAMPLES_PER_OBSERVATION,
    "outlier_residual": alignment.OUTLIER_RESIDUAL,
    "spot_deviations": alignment.SPOT_DEVIATIONS,
    "min_deviation": alignment.MIN_DEVIATION_GRAY_LEVELS,
}
"""Constants that are passed in the workspace, because Numba's cache would miss their changes."""

_WORKSPACE = np.dtype(
    [
        # The aligner.
        ("offsets", "f4", (2, _PADDED)),  # x and y of the padded samples, from the center
        ("gaussian", "f4", _COUNT),  # weights, which are 0 for the padding
        # The latest samples of an image.
        ("index", "u4", _PADDED),  # of the upper left pixel of each sample
        ("fractions", "f4", (2, _PADDED)),  # bilinear weights along x and y
        ("pairs", "u4", (2, _PADDED)),  # the two upper and the two lower pixels, packed
        ("values", "f4", _PADDED),
        ("inside", "f4", _PADDED),  # 1 within the image, and 0 outside
        # The search for spots.
        ("ranked", "f4", _RANKS),
        ("rank", "i4", _RANKS),
        ("squares", "f4", _PADDED),  # squared distances from the median
        # The template, and its alignment.
        ("basis", "f4", (8, _COUNT)),  # derivatives of the template by the unknowns
        ("template_window", "f4", _COUNT),  # `gaussian` without the template's invalid samples
        ("window", "f4", _COUNT),  # also without the target's invalid samples
        ("weight", "f4", _COUNT),  # also without outliers
        ("residual", "f4", _COUNT),
        ("precision", "f8", (8, 8)),  # of the prior, with zeros for the shift
        ("system", "f8", (8, _NUM_COLUMNS)),  # normal equations
        ("unknowns", "f8", 8),  # sum of the steps so far
        ("stiffness", "f8", (2, 2)),  # prior precision of the shift
        ("axes", "f8", (2, 2)),  # Jacobian of the prior
        ("image", "i8", 4),  # first index, height, width and pyramid level
        ("pose", "f4", (2, 3)),  # affine map from `offsets` to the image
        *((name, "f4") for name in ("unit", "tolerance", *_CONSTANTS)),
    ],
    align=True,
)
"""The record that the kernels call `work`."""


def make_workspace(aligner: alignment.PatchAligner, unit: float) -> np.ndarray:
    """Return the record (1,) for one thread's calls of `align_patches`.

    Args:
        aligner: Aligner of `PATCH_RADIUS` on a CPU.
        unit: Factor that converts the video to the values of the aligner.
    """
    buffer = np.zeros(_WORKSPACE.itemsize + _CACHE_LINE_BYTES, np.uint8)
    start = -buffer.ctypes.data % _CACHE_LINE_BYTES
    work = buffer[start : start + _WORKSPACE.itemsize].view(_WORKSPACE)

    y, x = np.divmod(np.arange(_PADDED), _STRIDE)
    work["offsets"] = np.subtract((x, y), PATCH_RADIUS + 1)
    rows = work["gaussian"][0, : _SIDE * _STRIDE].reshape(_SIDE, _STRIDE)
    rows[:, :_SIDE] = aligner.window.view(_SIDE, _SIDE).numpy()
    work["precision"] = aligner.precision.numpy()
    work["tolerance"] = aligner.tolerance
    work["basis"] = 1  # the derivative by the bias; `_cut` overwrites the others
    work["unit"] = unit
    for name, value in _CONSTANTS.items():
        work[name] = value
    return work


@reduction_kernel
def align_patches(
    video: np.ndarray,
    images: np.ndarray,
    transforms: np.ndarray,
    covariance: np.ndarray,
    is_new: np.ndarray,
    steps: int,
    workspace: np.ndarray,
    correlation: np.ndarray,
) -> None:
    """Locate the patches of some images in others, without their spots.

    Args:
        video: Flat array with all images, each of which is followed by at least one more row.
        images: (N, 2, 4) first index, height, width and pyramid level of each template's image and
            of its target.
        transforms: (N, 2, 2, 3) affine maps from the offsets of samples to both. The second one is
            replaced by the result.
        covariance: (N, 2, 2) prior covariances of the centers, which are likewise replaced.
        is_new: (N,) mask of the templates that differ from the previous one.
        steps: Largest number of Gauss-Newton steps.
        workspace: Result of `make_workspace`.
        correlation: (N,) array that receives the correlations.
    """
    work = workspace[0]
    for n in range(len(images)):
        # Side 0 is the template, which is cut only if it is new. Side 1 is the target.
        for side in range(0 if is_new[n] else 1, 2):
            for k in range(4):
                work.image[k] = images[n, side, k]
            for k in range(6):
                work.pose[k // 3, k % 3] = transforms[n, side, k // 3, k % 3]
            _sample(video, work, side == 0)
            if side == 0:
                _cut(work)

        _start(work, covariance[n, 0, 0], covariance[n, 0, 1], covariance[n, 1, 1])
        template_variance = _ONE
        for step in range(steps):
            if step:
                _sample(video, work, step == 0)
            template_variance, noise = _compare(work, step == 0)
            _build_system(work, 1 / (work.samples_per_observation * (noise + work.noise**2)))
            if _take_step(work) < work.tolerance and step:
                break

        error = _ZERO
        weight_sum = _TINY
        for p in range(_COUNT):
            error += work.window[p] * work.residual[p] * work.residual[p]
            weight_sum += work.window[p]
        error = max(error / weight_sum - work.noise * work.noise, _ZERO)
        correlation[n] = 1 - (error + work.rounding**2) / (2 * template_variance)

        # The covariance of the shift is converted from the axes of the template to the image.
        axes = work.axes
        system = work.system
        for i in range(2):
            for j in range(3):
                transforms[n, 1, i, j] = work.pose[i, j]
            for j in range(2):
                along_x = (
                    system[_SHIFT_X, _COV_X] * axes[j, 0] + system[_SHIFT_X, _COV_Y] * axes[j, 1]
                )
                along_y = (
                    system[_SHIFT_Y, _COV_X] * axes[j, 0] + system[_SHIFT_Y, _COV_Y] * axes[j, 1]
                )
                covariance[n, i, j] = axes[i, 0] * along_x + axes[i, 1] * along_y


@reduction_kernel
def _sample(video: np.ndarray, work: Any, is_padded: bool) -> None:
    """Fill `values` and `inside` at `pose` in `image`, as a `Sampler` does."""
    skipped = np.uint64(0 if is_padded else _FIRST)
    count = _PADDED if is_padded else _COUNT
    first = np.uint64(work.image[0])
    height = work.image[1]
    width = np.uint64(work.image[2])

    # The pose in pixels of the level is [[a, b, left], [c, d, top]].
    pose = work.pose
    scale = _ONE / np.float32(1 << work.image[3])
    a = scale * pose[0, 0]
    b = scale * pose[0, 1]
    left = scale * (pose[0, 2] - _HALF)
    c = scale * pose[1, 0]
    d = scale * pose[1, 1]
    top = scale * (pose[1, 2] - _HALF)
    right = np.float32(width) - _ONE
    bottom = np.float32(height) - _ONE

    for p in range(count):
        u = work.offsets[0, skipped + np.uint64(p)]
        v = work.offsets[1, skipped + np.uint64(p)]
        x = _clamp(left + a * u + b * v, right)
        y = _clamp(top + c * u + d * v, bottom)
        work.inside[p] = _TWO * _clamp(_clamp(x, right - x), _clamp(_clamp(y, bottom - y), _HALF))
        column, row = np.int32(x), np.int32(y)
        work.fractions[0, p] = x - np.float32(column)
        work.fractions[1, p] = y - np.float32(row)
        work.index[p] = row * np.int32(width) + column

    # Only this loop is not vectorized. The compiler reads two adjacent pixels at once.
    bits = np.uint64(np.iinfo(video.dtype).bits)
    one = np.uint64(1)
    for p in range(count):
        above = first + work.index[p]
        work.pairs[0, p] = video[above] | video[above + one] << bits
        work.pairs[1, p] = video[above + width] | video[above + width + one] << bits

    mask = (one << bits) - one
    unit = work.unit
    for p in range(count):
        upper = np.float32(work.pairs[0, p] & mask)
        lower = np.float32(work.pairs[1, p] & mask)
        upper += work.fractions[0, p] * (np.float32(work.pairs[0, p] >> bits) - upper)
        lower += work.fractions[0, p] * (np.float32(work.pairs[1, p] >> bits) - lower)
        work.values[p] = unit * (upper + work.fractions[1, p] * (lower - upper))


@reduction_kernel
def _clamp(value: np.float32, limit: np.float32) -> np.float32:
    """Limit a value to the range from 0 to `limit`."""
    value = value if value > _ZERO else _ZERO  # also for NaN
    return value if value < limit else limit


@reduction_kernel
def _cut(work: Any) -> None:
    """Compute `basis` and `template_window` from the padded samples in `values`."""
    values = work.values
    basis = work.basis
    value_sum = _ZERO
    for p in range(_COUNT):
        x = work.offsets[0, p + _FIRST]
        y = work.offsets[1, p + _FIRST]
        along_x = _HALF * (values[p + _FIRST + 1] - values[p + _FIRST - 1])
        along_y = _HALF * (values[p + _FIRST + _STRIDE] - values[p + 1])
        basis[0, p] = x * along_x
        basis[1, p] = y * along_x
        basis[2, p] = along_x
        basis[3, p] = x * along_y
        basis[4, p] = y * along_y
        basis[5, p] = along_y
        basis[_GAIN, p] = values[p + _FIRST]
        value_sum += basis[_GAIN, p] if work.gaussian[p] > _ZERO else _ZERO
        work.window[p] = work.gaussian[p] * work.inside[p] * work.inside[p + 2 * _FIRST]

    for p in range(_COUNT):
        centered = basis[_GAIN, p] - value_sum / np.float32(_SIDE**2)
        values[p] = centered
        basis[_GAIN, p] = centered
    _exclude_spots(work)
    for p in range(_COUNT):
        work.template_window[p] = work.window[p]


@reduction_kernel
def _exclude_spots(work: Any) -> None:
    """Multiply `window` by `PatchAligner._weight_spots` of `values`."""
    for y in range(PATCH_RADIUS):
        for x in range(PATCH_RADIUS):
            work.ranked[y * PATCH_RADIUS + x] = work.values[(2 * y + 1) * _STRIDE + 2 * x + 1]
    median = _find_quartile(work, 2)

    squares = work.squares
    for p in range(_COUNT):
        square = np.square(work.values[p] - median)
        squares[p + _FIRST] = square if work.gaussian[p] > _ZERO else _ZERO
    for k in range(_NUM_RANKED):
        work.ranked[k] = np.square(work.ranked[k] - median)
    typical = _find_quartile(work, 3) + work.min_deviation**2 + 0.75 * squares[_FIRST + _CENTER]
    inverse = np.float32(1 / (work.spot_deviations**2 * typical))

    for p in range(_COUNT):
        largest = _ZERO
        for k in range(9):
            square = squares[np.uint64(p + k // 3 * _STRIDE + k % 3)]
            largest = square if square > largest else largest
        excess = np.square(inverse * largest) + _TINY  # its square must not be subnormal
        work.window[p] /= _ONE + excess * excess


@reduction_kernel
def _find_quartile(work: Any, quarters: int) -> np.float32:
    """Return a quartile of `ranked`. Comparing all pairs is faster than branching."""
    for k in range(_RANKS):
        work.rank[k] = 0
    for row in range(PATCH_RADIUS):
        for k in range(_RANKS):
            rank = work.rank[k]
            for column in range(PATCH_RADIUS):
                rank += work.ranked[np.uint64(row * PATCH_RADIUS + column)] < work.ranked[k]
            work.rank[k] = rank

    # The quartile is the largest value whose rank is not too high.
    quartile = np.float32(-np.inf)
    wanted = quarters * _NUM_RANKED // 4
    for k in range(_NUM_RANKED):
        candidate = work.ranked[k] - np.float32(1e30) * np.float32(work.rank[k] > wanted)
        quartile = candidate if candidate > quartile else quartile
    return quartile


@reduction_kernel
def _start(work: Any, xx: float, xy: float, yy: float) -> None:
    """Set the prior, given its covariance, and the window of the first samples."""
    pose = work.pose
    determinant = np.float64(xx) * yy - np.float64(xy) * xy
    for j in range(2):
        x, y = np.float64(pose[0, j]), np.float64(pose[1, j])
        along_x = (yy * x - xy * y) / determinant
        along_y = (xx * y - xy * x) / determinant
        for i in range(2):
            work.stiffness[i, j] = pose[0, i] * along_x + pose[1, i] * along_y
            work.axes[i, j] = pose[i, j]

    for i in range(8):
        work.unknowns[i] = 0
    for p in range(_COUNT):
        work.window[p] = work.template_window[p]
        work.weight[p] = 0
        work.residual[p] = 0
    _exclude_spots(work)


@reduction_kernel
def _compare(work: Any, is_first: bool) -> tuple[np.float32, np.float32]:
    """Update `weight` and `residual`; return the variances of the template and of the noise."""
    weight = work.weight
    residual = work.residual
    values = work.values
    template = work.basis[_GAIN]

    scale = _ZERO
    weight_sum = _TINY
    for p in range(_COUNT):
        scale += weight[p] * abs(residual[p])
        weight_sum += weight[p]
    inverse = _ONE / (work.outlier_residual * (scale / weight_sum + work.rounding))

    # Cauchy weights, from the residuals of the previous step.
    template_mean = _ZERO
    image_mean = _ZERO
    noise = _ZERO
    weight_sum = _TINY
    for p in range(_COUNT):
        work.window[p] *= work.inside[p]
        sample_weight = work.window[p] / (_ONE + np.square(inverse * residual[p]))
        weight[p] = sample_weight
        template_mean += sample_weight * template[p]
        image_mean += sample_weight * values[p]
        noise += sample_weight * residual[p] * residual[p]
        weight_sum += sample_weight
    template_mean = template_mean / weight_sum
    image_mean = image_mean / weight_sum

    template_variance = _ZERO
    image_variance = _ZERO
    for p in range(_COUNT):
        template_variance += weight[p] * np.square(template[p] - template_mean)
        image_variance += weight[p] * np.square(values[p] - image_mean)
    template_variance = template_variance / weight_sum + np.float32(0.01)

    energy = _ZERO
    gain = np.sqrt(template_variance / (image_variance / weight_sum + np.float32(0.01)))
    for p in range(_COUNT):
        residual[p] = template[p] - template_mean - gain * (values[p] - image_mean)
        energy += weight[p] * residual[p] * residual[p]
    return template_variance, (_HALF * _HALF * energy if is_first else noise) / weight_sum


@reduction_kernel
def _build_system(work: Any, information: float) -> None:
    """Fill the normal equations, whose last two columns will give the shift's covariance."""
    system = work.system
    unknowns = work.unknowns
    basis = work.basis
    distance = 1.0
    for i in range(8):
        # One row of the Hessian and of the gradient, summed in a single pass.
        a = b = c = d = e = f = g = h = right = _ZERO
        for p in range(_COUNT):
            w = work.weight[p] * basis[i, p]
            a = a + w * basis[0, p]
            b = b + w * basis[1, p]
            c = c + w * basis[2, p]
            d = d + w * basis[3, p]
            e = e + w * basis[4, p]
            f = f + w * basis[5, p]
            g = g + w * basis[6, p]
            h = h + w
            right = right + w * work.residual[p]
        system[i, _STEP] = information * right
        system[i, _COV_X] = i == _SHIFT_X
        system[i, _COV_Y] = i == _SHIFT_Y
        for j, value in enumerate((a, b, c, d, e, f, g, h)):
            system[i, j] = information * value + work.precision[i, j]
            system[i, _STEP] -= work.precision[i, j] * unknowns[j]

    # The prior of the shift (the unknowns 3 * i + 2) weakens as the patch moves away.
    for i in range(2):
        for j in range(2):
            distance += unknowns[3 * i + 2] * work.stiffness[i, j] * unknowns[3 * j + 2]
    for i in range(2):
        for j in range(2):
            system[3 * i + 2, 3 * j + 2] += work.stiffness[i, j] / distance
            system[3 * i + 2, _STEP] -= work.stiffness[i, j] / distance * unknowns[3 * j + 2]


@reduction_kernel
def _take_step(work: Any) -> float:
    """Solve the system by elimination, update the pose, and return its shift in samples."""
    system = work.system
    for k in range(8):
        inverse = 1 / system[k, k]
        for j in range(k + 1, _NUM_COLUMNS):
            system[k, j] *= inverse
        for i in range(k + 1, 8):
            factor = system[k, i] * system[k, k]  # by symmetry
            for j in range(i, _NUM_COLUMNS):
                system[i, j] -= factor * system[k, j]

    # Back substitution.
    for i in range(6, -1, -1):
        for k in range(i + 1, 8):
            for j in range(_STEP, _NUM_COLUMNS):
                system[i, j] -= system[i, k] * system[k, j]

    for i in range(8):
        change = np.float32(system[i, _STEP])
        for p in range(_COUNT):
            work.residual[p] -= change * work.basis[i, p]
    for i in range(6):
        work.unknowns[i] += system[i, _STEP]
        for axis in range(2):
            work.pose[axis, i % 3] += work.axes[axis, i // 3] * system[i, _STEP]
    return max(abs(system[_SHIFT_X, _STEP]), abs(system[_SHIFT_Y, _STEP]))
