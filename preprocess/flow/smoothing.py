"""Smooth optical flow by minimizing a convex energy of brightness and gradient constancy.

This is the model of `cv2.VariationalRefinement`, in loops that use the full vector width of the
CPU. Source: Brox et al., "High Accuracy Optical Flow Estimation Based on a Theory for Warping",
ECCV 2004, with the normalization of Zimmer et al., "Optic Flow in Harmony", IJCV 2011.

Red-black successive over-relaxation (SOR) updates the two colors of a checkerboard in turn. In a
padded image of odd width, these are the even and the odd flat indices. Arrays of shape (2, C, n)
store C channels of each color contiguously, so that neighbors lie at constant offsets.
"""

import cv2
import numpy as np

from omni.preprocess.flow.warp import sample
from omni.runtime.kernels import kernel

__all__ = ["smooth_flow"]

BRIGHTNESS_WEIGHT = np.float32(0.25)
"""Weight of brightness constancy."""

GRADIENT_WEIGHT = np.float32(2.5)
"""Weight of gradient constancy."""

RELAXATION = np.float32(1.6)
"""Factor of successive over-relaxation (SOR)."""

DAMPING = np.float32(0.01)
"""Damping of the equations, and the squared gradient below which constraints are not normalized."""

EPSILON_SQUARED = np.float32(1e-6)
"""Squared epsilon of the Charbonnier penalties."""

_BLOCK_PIXELS = 2048
"""Number of pixels of one color that a sweep relaxes before the next sweep follows it."""


def smooth_flow(
    source: np.ndarray,
    target: np.ndarray,
    flow: np.ndarray,
    fixed_point_iterations: int,
    sor_iterations: int,
    smoothness: float,
) -> np.ndarray:
    """Return a smoothed copy of a flow.

    Args:
        source: `(h, w)` float32 gray image in [0, 1].
        target: Target image of the same shape.
        flow: `(h, w, 2)` float32 flow in pixels, around which the data term is linearized.
        fixed_point_iterations: Number of times that the robust weights are computed.
        sor_iterations: Number of SOR sweeps for each set of weights.
        smoothness: Weight of the total variation of the flow.
    """
    height, width = source.shape
    canvas = np.zeros((height + 2 + height % 2, width | 1), np.float32)
    interior = canvas[1 : height + 1, :width]
    reach = width // 2 + 1

    def split_colors(*images: np.ndarray) -> np.ndarray:
        colors = np.empty((2, len(images), canvas.size // 2), np.float32)
        for channel, image in enumerate(images):
            interior[:] = image
            colors[:, channel] = canvas.reshape(-1, 2).T
        return colors

    derivatives = split_colors(*_compute_derivatives(source, sample(target, flow)))
    edges = split_colors(np.arange(width) < width - 1, np.arange(height)[:, None] < height - 1)
    initial = split_colors(flow[..., 0], flow[..., 1])
    update = np.zeros_like(initial)
    weights = np.zeros_like(initial)
    system = np.empty((2, 5, initial.shape[2]), np.float32)
    for _ in range(fixed_point_iterations):
        current = initial + update
        for color in (0, 1):
            _weigh_edges(current, edges, np.float32(smoothness / 2), color, reach, weights)
        for color in (0, 1):
            _fill_data_term(derivatives[color], update[color], system[color])
            _add_smoothness_term(initial, weights, color, reach, system)
        _sweep(system, weights, 2 * sor_iterations, reach, update)
    result = np.empty_like(flow)
    for axis in (0, 1):
        for color in (0, 1):
            canvas.ravel()[color::2] = update[color, axis]
        result[..., axis] = interior
    return flow + result


def _compute_derivatives(source: np.ndarray, warped: np.ndarray) -> list[np.ndarray]:
    """Return the `(h, w)` derivatives x, y, t, xx, xy, yy, xt and yt of a pair of images."""

    def differentiate(image: np.ndarray, axis: int) -> np.ndarray:
        return cv2.Sobel(image, -1, 1 - axis, axis, ksize=1, borderType=cv2.BORDER_REPLICATE)

    mean = cv2.addWeighted(source, 0.5, warped, 0.5, 0)
    t = warped - source
    x = differentiate(mean, 0)
    y = differentiate(mean, 1)
    xx = differentiate(x, 0)
    xy = differentiate(x, 1)
    yy = differentiate(y, 1)
    xt = differentiate(t, 0)
    yt = differentiate(t, 1)
    return [x, y, t, xx, xy, yy, xt, yt]


@kernel
def _locate(k: int, color: int, reach: int) -> tuple:
    """Return the index of pixel `k` of a color, and of its left, right, upper and lower neighbors.

    Pixels count from the first unpadded row. `reach` is half the padded width, rounded up.
    """
    i = k + reach - color
    left = k + reach - 1
    right = k + reach
    return np.uint64(i), np.uint64(left), np.uint64(right), np.uint64(k), np.uint64(left + reach)


@kernel
def _weigh_edges(
    flow: np.ndarray,
    edges: np.ndarray,
    scale: np.float32,
    color: int,
    reach: int,
    weights: np.ndarray,
) -> None:
    """Compute the weights toward the right and lower neighbors, wherever `edges` is 1."""
    own = flow[color]
    other = flow[1 - color]
    exists = edges[color]
    result = weights[color]
    for k in range(flow.shape[2] - 2 * reach + 1):
        i, _, right, _, down = _locate(k, color, reach)
        energy = EPSILON_SQUARED
        for axis in range(2):
            dx = other[axis, right] - own[axis, i]
            dy = other[axis, down] - own[axis, i]
            energy += exists[0, i] * dx * dx + exists[1, i] * dy * dy
        weight = scale / np.sqrt(energy)
        result[0, i] = weight * exists[0, i]
        result[1, i] = weight * exists[1, i]


@kernel
def _fill_data_term(derivatives: np.ndarray, update: np.ndarray, system: np.ndarray) -> None:
    """Write each pixel's two diagonal entries, two right-hand sides and coupling to `system`."""
    d = derivatives
    one = np.float32(1)
    for i in range(update.shape[1]):
        x, y = d[0, i], d[1, i]
        t = d[2, i]
        u, v = update[0, i], update[1, i]
        xx = d[3, i]
        xy = d[4, i]
        yy = d[5, i]
        xt, yt = d[6, i], d[7, i]

        # Residual and weight of the constancy of brightness, x gradient and y gradient.
        r = t + x * u + y * v
        w = one / (x * x + y * y + DAMPING)
        rx = xt + xx * u + xy * v
        wx = one / (xx * xx + xy * xy + DAMPING)
        ry = yt + xy * u + yy * v
        wy = one / (xy * xy + yy * yy + DAMPING)
        w *= BRIGHTNESS_WEIGHT / np.sqrt(w * r * r + EPSILON_SQUARED)
        robust = GRADIENT_WEIGHT / np.sqrt(wx * rx * rx + wy * ry * ry + EPSILON_SQUARED)
        wx = robust * wx
        wy = robust * wy
        system[0, i] = w * x * x + wx * xx * xx + wy * xy * xy + DAMPING
        system[1, i] = w * y * y + wx * xy * xy + wy * yy * yy + DAMPING
        system[2, i] = -(w * x * t + wx * xx * xt + wy * xy * yt)
        system[3, i] = -(w * y * t + wx * xy * xt + wy * yy * yt)
        system[4, i] = w * x * y + wx * xx * xy + wy * xy * yy


@kernel
def _add_smoothness_term(
    flow: np.ndarray, weights: np.ndarray, color: int, reach: int, system: np.ndarray
) -> None:
    """Add the weighted Laplacian to the equations of one color, and invert their diagonal."""
    after = weights[color]
    before = weights[1 - color]
    for axis in range(2):
        own = flow[color, axis]
        other = flow[1 - color, axis]
        diagonal = system[color, axis]
        rhs = system[color, 2 + axis]
        for k in range(len(own) - 2 * reach + 1):
            i, left, right, up, down = _locate(k, color, reach)
            a = before[0, left]
            b = after[0, i]
            c = before[1, up]
            d = after[1, i]
            across = a * (other[left] - own[i]) + b * (other[right] - own[i])
            rhs[i] += across + c * (other[up] - own[i]) + d * (other[down] - own[i])
            diagonal[i] = np.float32(1) / (diagonal[i] + a + b + c + d)


@kernel
def _sweep(
    system: np.ndarray, weights: np.ndarray, sweeps: int, reach: int, update: np.ndarray
) -> None:
    """Relax the colors in turn. Each sweep follows a row behind the last, whose data is cached."""
    count = update.shape[2] - 2 * reach + 1
    for front in range(0, count + sweeps * reach, _BLOCK_PIXELS):
        for sweep in range(sweeps):
            start = front - sweep * reach
            bounds = max(start, 0), min(start + _BLOCK_PIXELS, count)
            _relax(system, weights, 1 - sweep % 2, reach, bounds, update)


@kernel
def _relax(
    system: np.ndarray,
    weights: np.ndarray,
    color: int,
    reach: int,
    bounds: tuple[int, int],
    update: np.ndarray,
) -> None:
    """Take one SOR step on the pixels of one color within `bounds`."""
    after = weights[color]
    before = weights[1 - color]
    equations = system[color]
    own = update[color]
    other = update[1 - color]
    for k in range(bounds[1] - bounds[0]):
        i, left, right, up, down = _locate(bounds[0] + k, color, reach)
        a = before[0, left]
        b = after[0, i]
        c = before[1, up]
        d = after[1, i]
        sum_u = a * other[0, left] + b * other[0, right] + c * other[0, up] + d * other[0, down]
        sum_v = a * other[1, left] + b * other[1, right] + c * other[1, up] + d * other[1, down]
        u = own[0, i]
        v = own[1, i]
        coupling = equations[4, i]
        u += RELAXATION * ((sum_u + equations[2, i] - coupling * v) * equations[0, i] - u)
        v += RELAXATION * ((sum_v + equations[3, i] - coupling * u) * equations[1, i] - v)
        own[0, i] = u
        own[1, i] = v
