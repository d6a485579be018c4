"""Variational refinement: the flow nearby that explains two images best and is smooth in pieces.

The energy is that of Brox et al., "High Accuracy Optical Flow Estimation Based on a Theory for
Warping", ECCV 2004, with the practices of Sun, Roth and Black, "Secrets of Optical Flow Estimation
and Their Principles", CVPR 2010. Both of its penalties level off, so that an occluded pixel pulls
at nothing, and a motion border stays sharp. Each warp gives a linear system by reweighted least
squares, which conjugate gradients solve.

Arrays `(2, n)` hold x and y of the n = h w pixels row by row: the neighbours of a pixel lie 1 and
w entries on, and every operation runs over contiguous memory.
"""

from dataclasses import dataclass

import cv2
import numpy as np

from omni.preprocess.flow.frame import Frame
from omni.preprocess.flow.warp import pixel_grid, sample

__all__ = ["refine_flow"]

WARPS, ITERATIONS = 2, 10
"""Linear systems that are solved, and steps of conjugate gradients for each."""

SMOOTHNESS = 2.5
"""Weight of smoothness at full size. In a smaller image it is smaller, as the noise there is."""

EVEN, BORDER = 0.008, 0.17
"""Pixels between the flows of neighbours up to which the penalty is quadratic, and from which it
levels off at an edge of the image."""

EDGE = 12.0
"""Grey levels between neighbours that make an edge. Elsewhere a motion border costs more."""

NOISE, OUTLIER = 0.25, 3.0
"""Grey levels between the images up to which the penalty is quadratic, and from which it levels
off."""

STEEP = 6.0
"""Grey levels a pixel from which a steeper gradient counts no more (Zimmer et al., "Optic Flow in
Harmony", IJCV 2011)."""

LIGHT, LIGHT_SHARE = 2.0, 0.88
"""Standard deviation in pixels of the mean that counts as light, and the share of it removed."""

EXPOSURE = 31
"""Pixels of the window whose mean change is removed in full. Cameras adjust their exposure, and on
a shaded wall even a little of that looks like motion along the shading."""

NOISIEST = 4.0
"""Largest factor by which OUTLIER and LIGHT grow with the square of `Frame.grain`: the fine texture
of a noisy picture tells little, and soft things, such as cells, have none."""

DAMPING = 0.01
"""Weight that keeps the flow as it is where the images tell nothing."""

COARSE = 2, 4
"""Levels of the Gaussian pyramid on which the preconditioner moves whole areas."""

_DERIVATIVE = np.array([[1, -8, 0, 8, -1]], np.float32) / 12
_FITTED = 16  # flows along the short side to which the motion of the whole picture is fitted


def refine_flow(source: Frame, target: Frame, flow: np.ndarray) -> np.ndarray:
    """A more exact flow from one that is right to a pixel or two.

    Args:
        source: the frame that flow starts from.
        target: the frame that it leads to, of the same size.
        flow: `(h, w, 2)` float32 pixels, at the size of the frames or at a smaller one.

    Returns:
        `(h, w, 2)` float32 pixels.
    """
    height, width = flow.shape[:2]
    first, second = (frame.colors((width, height)) for frame in (source, target))
    grain = min(max(source.grain, 1) ** 2, NOISIEST)
    textures, edges = [_texture(channel, grain) for channel in first], _edges(first)
    # Zoom and roll of the camera cost nothing, and so carry on into areas without texture.
    overall, weight = _affine(flow), SMOOTHNESS * source.contrast * width / source.size[0]
    for _ in range(WARPS):
        tensor = _motion_tensor(textures, second, flow, grain)
        own = np.stack(cv2.split(flow - overall)).reshape(2, -1)
        links = {step: weight * _diffusivity(own, step, edge) for step, edge in edges.items()}
        links[1][width - 1 :: width] = 0  # the next row begins at the other side
        system = _System(tensor[:2] + DAMPING, tensor[2], links, (height, width))
        change = system.solve(-system.add_laplacian(own, tensor[3:5]))
        flow = flow + cv2.merge(list(change.reshape(2, height, width)))
    return flow


def _texture(channel: np.ndarray, grain: float) -> np.ndarray:
    return cv2.scaleAdd(cv2.GaussianBlur(channel, (0, 0), LIGHT * grain), -LIGHT_SHARE, channel)


def _edges(colors: list[np.ndarray]) -> dict[int, np.ndarray]:
    """How much of an edge, 0.1 to 1, lies between each pixel and the one a step on, by step."""
    # Differences of hue are smaller than those of brightness, and tell more of objects.
    flat = np.stack(colors).reshape(3, -1) * np.array([[1], [2], [2]], np.float32)
    steps = 1, colors[0].shape[1]
    return {step: np.minimum(np.sqrt(_apart(flat, step)) / EDGE + 0.1, 1) for step in steps}


def _apart(values: np.ndarray, step: int) -> np.ndarray:
    """Squared distances `(n - step,)` between vectors `(C, n)` and those a step on."""
    difference = values[:, step:] - values[:, :-step]
    return np.einsum("cn,cn->n", difference, difference)


def _diffusivity(flow: np.ndarray, step: int, edge: np.ndarray) -> np.ndarray:
    """Weights `(n - step,)` of the squared differences of a flow `(2, n)` between neighbours."""
    difference = np.sqrt(_apart(flow, step) + EVEN**2)
    return 1 / (difference * (1 + difference * edge / BORDER))


def _affine(flow: np.ndarray) -> np.ndarray:
    """The affine flow `(h, w, 2)` that most of a flow agrees with (least median of squares)."""
    pixels, pitch = pixel_grid(flow.shape[:2]), max(1, min(flow.shape[:2]) // _FITTED)
    some = (slice(pitch // 2, None, pitch),) * 2
    start, motion = pixels[some].reshape(-1, 2), flow[some].reshape(-1, 2)
    if len(start) < 3:
        return np.zeros_like(flow)
    matrix, _ = cv2.estimateAffine2D(start, start + motion, method=cv2.LMEDS)
    return np.zeros_like(flow) if matrix is None else cv2.transform(pixels, matrix) - pixels


def _motion_tensor(
    textures: list[np.ndarray], colors: list[np.ndarray], flow: np.ndarray, grain: float
) -> np.ndarray:
    """Robustly weighted products `(5, n)` xx, yy, xy, xt, yt of the derivatives between the
    source's textures and the target's colours, warped by a flow; 0 where that leaves the picture.
    """
    height, width = flow.shape[:2]
    tensor = np.zeros((6, height, width), np.float32)
    for texture, color in zip(textures, colors, strict=True):
        warped = _texture(sample(color, flow, cv2.INTER_CUBIC), grain)
        both, t = warped + texture, warped - texture
        t -= cv2.blur(t, (EXPOSURE, EXPOSURE))
        x, y = (
            cv2.filter2D(both, -1, kernel / 2, borderType=cv2.BORDER_REPLICATE)
            for kernel in (_DERIVATIVE, _DERIVATIVE.T)
        )
        for total, one, other in zip(tensor, (x, y, x, x, y, t), (x, y, y, t, t, t), strict=True):
            cv2.accumulateProduct(one, other, total)
    weight = 1 / (1 + cv2.blur(tensor[0] + tensor[1], (3, 3)) / STEEP**2)
    residual = cv2.blur(tensor[5] * weight, (5, 5))
    weight /= np.sqrt(residual + NOISE**2) * (1 + residual / (OUTLIER * grain) ** 2)
    last = np.array([width - 1.0, height - 1.0])
    weight *= cv2.inRange(flow + pixel_grid((height, width)), np.zeros(2), last) > 0
    return (tensor[:5] * weight).reshape(5, -1)


@dataclass(frozen=True)
class _System:
    """The normal equations of one warp: a 2 x 2 block for each pixel plus a weighted Laplacian.

    Attributes:
        diagonal: (2, n) of the blocks.
        coupling: (n,) their other entry.
        links: by step, weights (n - step,) between pixels and those a step on.
        size: (h, w).
    """

    diagonal: np.ndarray
    coupling: np.ndarray
    links: dict[int, np.ndarray]
    size: tuple[int, int]

    def add_laplacian(self, values: np.ndarray, total: np.ndarray) -> np.ndarray:
        """`total` (2, n), to which the Laplacian of `values` (2, n) is added in place."""
        for step, weight in self.links.items():
            flux = values[:, step:] - values[:, :-step]
            flux *= weight
            total[:, step:] += flux
            total[:, :-step] -= flux
        return total

    def solve(self, right: np.ndarray) -> np.ndarray:
        """The solution (2, n) for a right-hand side (2, n), by conjugate gradients."""
        inverses, residual = self._inverse_diagonals(), right.copy()
        solution, direction, before = np.zeros_like(right), np.zeros_like(right), 1.0
        for _ in range(ITERATIONS):
            descent = self._preconditioned(residual, inverses)
            energy = _dot(residual, descent)
            if energy < 1e-9:
                break
            cv2.scaleAdd(direction, energy / before, descent, direction)
            product = self.diagonal * direction
            product += self.coupling * direction[::-1]
            length = energy / _dot(direction, self.add_laplacian(direction, product))
            cv2.scaleAdd(direction, length, solution, solution)
            cv2.scaleAdd(product, -length, residual, residual)
            before = energy
        return solution

    def _inverse_diagonals(self) -> list[list[np.ndarray]]:
        """For x and for y, one over the diagonal of the system on each level of the pyramid."""
        degree = np.zeros_like(self.coupling)
        for step, weight in self.links.items():
            degree[step:] += weight
            degree[:-step] += weight
        smooth = [each / 4**level for level, each in enumerate(self._pyramid(degree))]
        return [
            [1 / (data + other) for data, other in zip(self._pyramid(axis), smooth, strict=True)]
            for axis in self.diagonal
        ]

    def _preconditioned(self, residual: np.ndarray, inverses: list[list[np.ndarray]]) -> np.ndarray:
        """The sum of Jacobi steps on several levels: alone the finest would reach a pixel a step.

        Source: Bramble, Pasciak and Xu, "Parallel Multilevel Preconditioners", 1990.
        """
        result = np.empty_like(residual)
        for axis, inverse in enumerate(inverses):
            levels = self._pyramid(residual[axis])
            total = levels.pop() * inverse[-1]
            for level, values in reversed(list(enumerate(levels))):
                total = cv2.pyrUp(total, dstsize=values.shape[::-1])
                if level in (0, *COARSE):
                    cv2.accumulateProduct(values, inverse[level], total)
            result[axis] = total.ravel()
        return result

    def _pyramid(self, values: np.ndarray) -> list[np.ndarray]:
        levels = [values.reshape(self.size)]
        for _ in range(max(COARSE)):
            levels.append(cv2.pyrDown(levels[-1]))
        return levels


def _dot(first: np.ndarray, second: np.ndarray) -> float:
    # Not by BLAS, whose sums depend on the number of its threads.
    return float(np.einsum("cn,cn->", first, second))
