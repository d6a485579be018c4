"""Find the position, the angle and the bend of a silhouette in other frames.

A match may be fainter than the silhouette, as a blurred object is. Only the object and a margin
around it are compared, so that it can pass close to others. A slim object bends along a parabola.

Source: the inverse compositional alignment of Baker and Matthews, "Lucas-Kanade 20 Years On", 2004.

Shapes: P compared samples. Positions are in original pixels, and angles in radians from x toward y.
"""

import math
from typing import NamedTuple

import cv2
import numpy as np

from omni.geometry.bilinear import sample_plane
from omni.geometry.coords import length, pixel_centers
from omni.runtime.kernels import kernel
from omni.runtime.threads import locked_property
from omni.tracking.small_objects.silhouettes import Silhouette, add_margin

__all__ = ["Match", "Matcher", "make_rotation"]

MAX_ITERATIONS = 12
"""Largest number of Gauss-Newton steps."""

CONVERGED_SAMPLES = 0.02
"""Length of the step that ends them."""

MIN_GAIN = 0.5
"""Factor by which blur may lower the likelihood."""

FADING_COST = 0.3
"""Score that a match loses per unit of that factor."""

MIN_ANISOTROPY = 0.12
"""Part of a silhouette's gradients that a rotation must change, for its angle to be measured."""

MAX_BEND = 0.6
"""Largest `Match.bend`, at which both ends of a body have turned by about 60 degrees."""

NUM_ANGLES = 8
"""Number of angles from which a search starts."""

HALF_TURN_COST = 0.05
"""Score by which a match must be better if it has head and tail swapped."""

MAX_CANDIDATES = 12
"""Number of the nearest blobs that a search examines."""

MIN_RESPONSE = 0.3
"""Response of such a blob to the matched filter, relative to that of the silhouette."""


class Match(NamedTuple):
    """A place at which a silhouette fits.

    Attributes:
        xy: (2,) centroid.
        angle: Rotation of the silhouette.
        bend: Sideways shift of the ends of a slim object, relative to half of its length.
        score: 1 for a perfect fit, and at most 0 if nothing has the object's colors.
    """

    xy: np.ndarray
    angle: float
    bend: float
    score: float


class Matcher:
    """Matches one silhouette.

    Attributes:
        silhouette: The silhouette.
        shows_turn: Whether it has an angle, unlike a disk.
    """

    def __init__(self, silhouette: Silhouette):
        self.silhouette = silhouette
        image = silhouette.image
        is_compared = add_margin((image > 0.5).view(np.uint8)) > 0
        self._offsets = pixel_centers(image.shape)[is_compared] - np.float32(len(image) / 2)
        self._values = image[is_compared]

        along_y, along_x = (gradient[is_compared] for gradient in np.gradient(image))
        x, y = self._offsets.T
        along_angle = x * along_y - y * along_x
        total = ((x * x + y * y) * (along_x**2 + along_y**2)).sum()
        self.shows_turn = bool((along_angle**2).sum() > MIN_ANISOTROPY * total)

        moments = np.cov(self._offsets.T, aweights=self._values, ddof=0)
        (_, self._axial_variance), axes = np.linalg.eigh(moments)
        self._normal, self._axis = axes.T
        self._bending = self._compute_bending(self._offsets)
        along_bend = along_x * self._bending[:, 0] + along_y * self._bending[:, 1]
        derivatives = np.c_[along_x, along_y, along_angle * self.shows_turn, along_bend]
        self._solver = np.linalg.pinv(derivatives)

    def transform(self, offset: np.ndarray, match: Match) -> np.ndarray:
        """Bend and turn an offset (2,) from the centroid of the silhouette as in a match."""
        spacing = self.silhouette.spacing
        bent = offset + match.bend * spacing * self._compute_bending(offset / spacing)
        return make_rotation(match.angle) @ bent

    def align(self, frame: int, xy: np.ndarray, angle: float) -> Match:
        """Return the match that is reached from a nearby centroid (2,) and angle."""
        return self._align(frame, xy, [angle])[0]

    def search(self, frame: int, xy: np.ndarray, angle: float, radius: float) -> list[Match]:
        """Return the distinct matches in a square, at any angle.

        Args:
            frame: Index of the frame.
            xy: (2,) center of the square.
            angle: Expected angle, which decides between equally good ones.
            radius: Half of the square's side, in pixels.
        """
        silhouette = self.silhouette
        steps = math.ceil(radius / silhouette.spacing) + 1
        likelihood = silhouette.read_likelihood(frame, xy, steps)
        response = cv2.matchTemplate(likelihood, self._filter, cv2.TM_CCORR)
        highest = cv2.dilate(response, np.ones((5, 5), np.uint8)).clip(MIN_RESPONSE)
        offsets = np.argwhere(response >= highest)[:, ::-1] - steps
        offsets = offsets[np.hypot(*offsets.T).argsort(kind="stable")[:MAX_CANDIDATES]]

        def rate(match: Match) -> float:
            return match.score + HALF_TURN_COST * math.cos(match.angle - angle) / 2

        count = NUM_ANGLES if self.shows_turn else 1
        angles = [angle + math.tau * k / count for k in range(count)]
        starts = xy + silhouette.spacing * offsets
        found = [max(self._align(frame, start, angles), key=rate) for start in starts]
        matches: list[Match] = []
        for match in sorted(found, key=rate, reverse=True):
            if all(math.dist(match.xy, other.xy) > silhouette.radius for other in matches):
                matches.append(match)
        return matches

    def _compute_bending(self, offsets: np.ndarray) -> np.ndarray:
        """Return the shifts (..., 2) of samples per unit of bend, which keep the centroid."""
        half_length = 2 * math.sqrt(self._axial_variance)  # as of an ellipse
        sideways = (np.square(offsets @ self._axis) - self._axial_variance) / half_length
        return self.silhouette.is_slim * np.multiply.outer(sideways, self._normal)

    @locked_property
    def _filter(self) -> np.ndarray:
        """Average the silhouette over all angles, with a mean of 0 and a response of 1 to it."""
        image = self.silhouette.image
        ring = np.rint(length(pixel_centers(image.shape) - len(image) / 2)).astype(int)
        profile = np.bincount(ring.ravel(), image.ravel()) / np.bincount(ring.ravel()).clip(1)
        weights = profile[ring] - image.mean()
        return (weights / (weights * image).sum()).astype(np.float32)

    def _align(self, frame: int, xy: np.ndarray, angles: list[float]) -> list[Match]:
        silhouette = self.silhouette
        seen = silhouette.read_likelihood(frame, xy, margin=len(silhouette.image) // 3)
        fits = _fit_all(
            seen, self._offsets, self._bending, self._values, self._solver, np.array(angles, float)
        )
        centroids = xy + silhouette.spacing * fits[:, :2]
        return list(map(Match, centroids, *fits[:, 2:].T.tolist(), strict=True))


def make_rotation(angle: float) -> np.ndarray:
    """Return the matrix (2, 2) that turns by an angle."""
    cos = math.cos(angle)
    sin = math.sin(angle)
    return np.array([[cos, -sin], [sin, cos]])


@kernel
def _fit_all(
    seen: np.ndarray,
    offsets: np.ndarray,
    bending: np.ndarray,
    values: np.ndarray,
    solver: np.ndarray,
    angles: np.ndarray,
) -> np.ndarray:
    """Return the results (A, 5) of `_fit` from several angles (A,)."""
    fits = np.empty((len(angles), 5))
    for k in range(len(angles)):
        x, y, angle, bend, score = _fit(seen, offsets, bending, values, solver, angles[k])
        fits[k, 0], fits[k, 1], fits[k, 2], fits[k, 3], fits[k, 4] = x, y, angle, bend, score
    return fits


@kernel
def _fit(
    seen: np.ndarray,
    offsets: np.ndarray,
    bending: np.ndarray,
    values: np.ndarray,
    solver: np.ndarray,
    angle: float,
) -> tuple[float, float, float, float, float]:
    """Return the shift (x, y) from the center of a likelihood, the angle, the bend and the score.

    Args:
        seen: (S, S) likelihood in the frame.
        offsets: (P, 2) positions of the samples of the silhouette.
        bending: (P, 2) their shifts per unit of bend.
        values: (P,) its likelihood there.
        solver: (4, P) linear map from the residuals to a step in x, y, the angle and the bend.
        angle: Initial angle.
    """
    flat = seen.reshape(-1)
    size = (len(seen), len(seen))
    center = len(seen) // 2
    energy = (values * values).sum()
    samples = np.empty_like(values)
    x = y = bend = score = 0.0
    for _ in range(MAX_ITERATIONS):
        cos = math.cos(angle)
        sin = math.sin(angle)
        product = 0.0
        for p in range(len(values)):
            u = offsets[p, 0] + bend * bending[p, 0]
            v = offsets[p, 1] + bend * bending[p, 1]
            column = center + x + cos * u - sin * v
            row = center + y + sin * u + cos * v
            samples[p] = sample_plane(flat, 0, 1, size, column, row)
            product += samples[p] * values[p]
        gain = min(max(product / energy, MIN_GAIN), 1.0)

        error = step_x = step_y = turn = step_bend = 0.0
        for p in range(len(values)):
            residual = samples[p] / gain - values[p]
            error += residual * residual
            step_x += solver[0, p] * residual
            step_y += solver[1, p] * residual
            turn += solver[2, p] * residual
            step_bend += solver[3, p] * residual
        score = 1 - error / energy - FADING_COST * (1 - gain)

        x -= cos * step_x - sin * step_y
        y -= sin * step_x + cos * step_y
        angle -= turn
        bend = min(max(bend - step_bend, -MAX_BEND), MAX_BEND)
        if math.hypot(step_x, step_y) + abs(turn) + abs(step_bend) < CONVERGED_SAMPLES:
            break
    return x, y, angle, bend, score
