"""Analytic 3D surfaces and a pinhole camera for synthetic scenes.

Material coordinates identify a physical point on a surface. Each surface maps them to and from
world space at any time, so tracks and flow are exact.

The x axis points right, y down and z away from the camera. Lengths are in scene units and times in
frames. N is the number of rays or points.
"""

from abc import ABC, abstractmethod
from collections.abc import Callable
from dataclasses import dataclass, field
from functools import cache

import numpy as np
from scipy.spatial.transform import Rotation

from scripts.synthetic.textures import Texture

__all__ = [
    "Box",
    "Camera",
    "Cone",
    "Ellipsoid",
    "Joint",
    "Motion",
    "Ripple",
    "Sheet",
    "Surface",
    "Trajectory",
    "dot",
]

NEAR_DEPTH = 0.05

Trajectory = Callable[[float], np.ndarray]
"""A vector (3,) as a function of time, such as a `Motion` or a `Joint`."""


@dataclass(frozen=True)
class Motion:
    """A vector function of time: `start + rate * t` plus a sum of sinusoids.

    Attributes:
        start: Constant term.
        rate: Change per frame.
        waves: Tuples of amplitude (3,), period in frames and phase in radians.
        delay: Number of frames before the motion starts.
    """

    start: tuple = (0.0, 0.0, 0.0)
    rate: tuple = (0.0, 0.0, 0.0)
    waves: tuple = ()
    delay: float = 0.0

    def __call__(self, t: float) -> np.ndarray:
        """Evaluate the function at time t."""
        t = max(t - self.delay, 0.0) if self.delay else t
        value = np.add(self.start, np.multiply(self.rate, t))
        for amplitude, period, phase in self.waves:
            value = value + np.multiply(amplitude, np.sin(2 * np.pi * t / period + phase))
        return value


@dataclass(frozen=True)
class Joint:
    """Trajectory of a point attached to a rotating body, as in a kinematic chain.

    Attributes:
        base: Trajectory of the pivot.
        rotation: Rotation vector of the body over time.
        arm: (3,) offset from the pivot, in the body frame.
    """

    base: Motion | Joint
    rotation: Motion
    arm: tuple

    def __call__(self, t: float) -> np.ndarray:
        """Return the world position (3,) at time t."""
        return self.base(t) + _rotation_matrix(self.rotation, t) @ np.array(self.arm)


@dataclass(frozen=True)
class Camera:
    """Pinhole camera; `focal` is in image widths and grows by the factor `zoom` per frame."""

    size: tuple[int, int]
    position: Motion = Motion()
    rotation: Motion = Motion()
    focal: float = 1.0
    zoom: float = 1.0

    def focal_length_px(self, t: float) -> float:
        """Return the focal length in pixels at time t."""
        return self.focal * self.zoom**t * self.size[1]

    def rays(self, xy: np.ndarray, t: float) -> tuple[np.ndarray, np.ndarray]:
        """Return the origin (3,) and unit-depth directions (N, 3) of rays through pixels (N, 2)."""
        height, width = self.size
        right, down, forward = _rotation_matrix(self.rotation, t).T
        x = (xy[:, :1] - width / 2) / self.focal_length_px(t)
        y = (xy[:, 1:] - height / 2) / self.focal_length_px(t)
        return self.position(t), x * right + y * down + forward

    def project(self, points: np.ndarray, t: float) -> tuple[np.ndarray, np.ndarray]:
        """Project world points (N, 3) to pixels (N, 2) and depths (N,); NaN behind the camera."""
        height, width = self.size
        local = (points - self.position(t)) @ _rotation_matrix(self.rotation, t)
        depth = np.where(local[:, 2] > NEAR_DEPTH, local[:, 2], np.nan)
        return local[:, :2] / depth[:, None] * self.focal_length_px(t) + (
            width / 2,
            height / 2,
        ), depth


@dataclass(frozen=True)
class Surface(ABC):
    """Base class of textured surfaces with a time-varying pose.

    Attributes:
        texture: Surface texture.
        position: Origin of the body frame over time.
        rotation: Rotation vector of the body frame over time.
        repeats: Texture repetitions per scene unit.
    """

    texture: Texture
    position: Trajectory = Motion()
    rotation: Trajectory = Motion()
    repeats: float = 1.0

    @property
    @abstractmethod
    def radius(self) -> float:
        """Radius of a bounding sphere around the body origin; infinite if unbounded."""

    @abstractmethod
    def intersect(
        self, origin: np.ndarray, directions: np.ndarray, t: float
    ) -> tuple[np.ndarray, np.ndarray]:
        """Intersect rays with the surface at time t.

        Returns:
            The ray parameter (N,) of the nearest hit, which is infinite for a miss, and its
                material coordinates (N, 3).
        """

    def to_world(self, material: np.ndarray, t: float) -> np.ndarray:
        """Map material points (N, 3) to world positions (N, 3) at time t."""
        return self.deform(material, t) @ _rotation_matrix(self.rotation, t).T + self.position(t)

    @abstractmethod
    def deform(self, material: np.ndarray, t: float) -> np.ndarray:
        """Map material points (N, 3) to the body frame, applying any non-rigid deformation."""

    @abstractmethod
    def texture_coordinates(self, material: np.ndarray) -> np.ndarray:
        """Return the texture coordinates (N, 2) of material points (N, 3)."""

    @abstractmethod
    def normal(self, material: np.ndarray, t: float) -> np.ndarray:
        """Return the world-space unit normals (N, 3) at material points (N, 3)."""

    def _rays_to_body_frame(
        self, origin: np.ndarray, directions: np.ndarray, t: float
    ) -> tuple[np.ndarray, np.ndarray]:
        rotation = _rotation_matrix(self.rotation, t)
        return (origin - self.position(t)) @ rotation, directions @ rotation


@dataclass(frozen=True)
class Ellipsoid(Surface):
    """An ellipsoid with time-varying `radii`. Material coordinates lie on the unit sphere."""

    radii: Motion = Motion((0.5, 0.5, 0.5))

    @property
    def radius(self) -> float:  # noqa: D102
        """Radius of a sphere that bounds the surface at all times, in scene units."""
        return 1.1 * max(self.radii.start) + sum(
            max(amplitude) for amplitude, *_ in self.radii.waves
        )

    def intersect(  # noqa: D102
        self, origin: np.ndarray, directions: np.ndarray, t: float
    ) -> tuple[np.ndarray, np.ndarray]:
        o, d = (v / self.radii(t) for v in self._rays_to_body_frame(origin, directions, t))
        a, b, c = dot(d, d), d @ o, o @ o - 1
        root = np.sqrt(np.maximum(b * b - a * c, 0))
        depth = np.where(b * b > a * c, (-b - root) / a, np.inf)
        depth[depth < NEAR_DEPTH] = np.inf
        return depth, o + _zero_if_infinite(depth)[:, None] * d

    def deform(self, material: np.ndarray, t: float) -> np.ndarray:  # noqa: D102
        return material * self.radii(t)

    def texture_coordinates(self, material: np.ndarray) -> np.ndarray:  # noqa: D102
        x, y, z = material.T
        uv = np.stack([np.arctan2(z, x) / np.pi, np.arcsin(y.clip(-1, 1)) / np.pi], axis=-1)
        return uv * max(1, round(self.repeats))

    def normal(self, material: np.ndarray, t: float) -> np.ndarray:  # noqa: D102
        return _normalize_rows(material / self.radii(t)) @ _rotation_matrix(self.rotation, t).T


@dataclass(frozen=True)
class Box(Surface):
    """A rigid box with half side lengths `half_size` and body-frame material coordinates."""

    half_size: tuple = (0.5, 0.5, 0.5)

    @property
    def radius(self) -> float:  # noqa: D102
        """Radius of a sphere that bounds the surface at all times, in scene units."""
        return float(np.linalg.norm(self.half_size))

    def intersect(  # noqa: D102
        self, origin: np.ndarray, directions: np.ndarray, t: float
    ) -> tuple[np.ndarray, np.ndarray]:
        o, d = self._rays_to_body_frame(origin, directions, t)
        d = np.where(np.abs(d) < 1e-12, 1e-12, d)
        to_lower, to_upper = (-np.array(self.half_size) - o) / d, (np.array(self.half_size) - o) / d
        enter = np.maximum.reduce(np.minimum(to_lower, to_upper).T.copy())
        leave = np.minimum.reduce(np.maximum(to_lower, to_upper).T.copy())
        depth = np.where((enter < leave) & (enter > NEAR_DEPTH), enter, np.inf)
        return depth, o + _zero_if_infinite(depth)[:, None] * d

    def deform(self, material: np.ndarray, t: float) -> np.ndarray:  # noqa: D102
        return material

    def texture_coordinates(self, material: np.ndarray) -> np.ndarray:  # noqa: D102
        axis = self._face_axis(material)
        others = np.array([[1, 2], [0, 2], [0, 1]])[axis]
        side = np.sign(np.take_along_axis(material, axis[:, None], 1))
        return np.take_along_axis(material, others, 1) * self.repeats + 0.37 * side * (
            1 + axis[:, None]
        )

    def normal(self, material: np.ndarray, t: float) -> np.ndarray:  # noqa: D102
        axis = self._face_axis(material)
        side = np.sign(np.take_along_axis(material, axis[:, None], 1))
        return side * _rotation_matrix(self.rotation, t).T[axis]

    def _face_axis(self, material: np.ndarray) -> np.ndarray:
        """Return the axis (N,) that is normal to the face on which each point lies."""
        return np.abs(material / self.half_size).argmax(-1)


@dataclass(frozen=True)
class Cone(Surface):
    """A rigid, closed, truncated cone around the body's y axis, with body-frame coordinates.

    Attributes:
        half_length: Distance from the body origin to each flat end.
        end_radii: Radii of the ends at negative and at positive y.
    """

    half_length: float = 0.5
    end_radii: tuple[float, float] = (0.5, 0.5)

    @classmethod
    def between(
        cls, texture: Texture, start: Trajectory, end: Trajectory, end_radii: tuple[float, float]
    ) -> Cone:
        """Create a limb between two moving points, whose distance must be constant."""

        def position(t: float) -> np.ndarray:
            return (start(t) + end(t)) / 2

        def rotation(t: float) -> np.ndarray:
            shortest_turn, _ = Rotation.align_vectors(end(t) - start(t), (0, 1, 0))
            return shortest_turn.as_rotvec()

        half_length = float(np.linalg.norm(end(0) - start(0))) / 2
        return cls(
            texture, cache(position), cache(rotation), half_length=half_length, end_radii=end_radii
        )

    @property
    def radius(self) -> float:
        """Radius of a sphere that bounds the surface at all times, in scene units."""
        return float(np.hypot(self.half_length, max(self.end_radii)))

    def locate_ends(self, t: float) -> np.ndarray:
        """Return the world positions (2, 3) of the centers of the two ends."""
        return self.to_world(self.half_length * np.array([[0, -1, 0], [0, 1, 0]]), t)

    def intersect(  # noqa: D102
        self, origin: np.ndarray, directions: np.ndarray, t: float
    ) -> tuple[np.ndarray, np.ndarray]:
        origin, directions = self._rays_to_body_frame(origin, directions, t)
        x, y, z = origin
        dx, dy, dz = directions.T

        # On the side, x^2 + z^2 = radius(y)^2, which gives a depth^2 + 2 b depth + c = 0.
        a = dx**2 + dz**2 - (self._slope * dy) ** 2
        b = x * dx + z * dz - self._radius_at(y) * self._slope * dy
        c = x**2 + z**2 - self._radius_at(y) ** 2
        near_end_y = np.copysign(self.half_length, y)
        with np.errstate(divide="ignore", invalid="ignore"):  # a miss fails the tests below
            side_depth = (-b - np.sqrt(b**2 - a * c)) / a
            hits_side = np.abs(y + side_depth * dy) <= self.half_length
            end_depth = (near_end_y - y) / dy
            off_axis = np.hypot(x + end_depth * dx, z + end_depth * dz)
            hits_end = off_axis <= self._radius_at(near_end_y)

        side_depth[~hits_side] = np.inf
        end_depth[~hits_end] = np.inf
        depth = np.minimum(side_depth, end_depth)
        depth[depth < NEAR_DEPTH] = np.inf
        return depth, origin + _zero_if_infinite(depth)[:, None] * directions

    def deform(self, material: np.ndarray, t: float) -> np.ndarray:  # noqa: D102
        return material

    def texture_coordinates(self, material: np.ndarray) -> np.ndarray:  # noqa: D102
        x, y, z = material.T
        return np.stack([np.arctan2(z, x) / (2 * np.pi), y * self.repeats], axis=-1)

    def normal(self, material: np.ndarray, t: float) -> np.ndarray:  # noqa: D102
        x, y, z = material.T
        local = np.stack([x, -self._slope * self._radius_at(y), z], axis=-1)
        on_end = np.isclose(np.abs(y), self.half_length)
        local[on_end] = material[on_end] * (0, 1, 0)
        return _normalize_rows(local) @ _rotation_matrix(self.rotation, t).T

    @property
    def _slope(self) -> float:
        start_radius, end_radius = self.end_radii
        return (end_radius - start_radius) / (2 * self.half_length)

    def _radius_at(self, y: np.ndarray) -> np.ndarray:
        return sum(self.end_radii) / 2 + self._slope * y


@dataclass(frozen=True)
class Ripple:
    """A non-rigid in-plane motion `p = u + sum_k a_k sin(k . u - w t + phase)`.

    It is invertible as long as the sum of `|a_k| |k|` is below 1.

    Attributes:
        waves: Tuples of amplitude a (2,), wave vector k (2,) in radians per scene unit, angular
            frequency w in radians per frame, and phase.
    """

    waves: tuple = ()

    def __post_init__(self) -> None:
        steepness = sum(np.linalg.norm(a) * np.linalg.norm(k) for a, k, _, _ in self.waves)
        if steepness >= 0.8:
            raise ValueError(f"ripple of steepness {steepness:.2f} would fold: keep it below 0.8")

    def forward(self, u: np.ndarray, t: float) -> np.ndarray:
        """Map material points (N, 2) to their deformed positions (N, 2)."""
        p = u.copy()
        for a, k, w, phase in self.waves:
            p += np.multiply(a, np.sin(u @ k - w * t + phase)[:, None])
        return p

    def inverse(self, p: np.ndarray, t: float, steps: int = 12) -> np.ndarray:
        """Map deformed positions (N, 2) back to material points (N, 2) with Newton's method."""
        px, py = p.T.copy()
        x, y = px.copy(), py.copy()
        for _ in range(steps if self.waves else 0):
            ex, ey = x - px, y - py
            xx, xy, yx, yy = 1.0, 0.0, 0.0, 1.0
            for (ax, ay), (kx, ky), w, phase in self.waves:
                angle = kx * x + ky * y + (phase - w * t)
                sine, cosine = np.sin(angle), np.cos(angle)
                ex, ey = ex + ax * sine, ey + ay * sine
                xx, xy = xx + ax * kx * cosine, xy + ax * ky * cosine
                yx, yy = yx + ay * kx * cosine, yy + ay * ky * cosine
            determinant = xx * yy - xy * yx
            dx, dy = (yy * ex - xy * ey) / determinant, (xx * ey - yx * ex) / determinant
            x, y = x - dx, y - dy
            # Newton converges quadratically: a step of 1e-5 leaves an error near 1e-10.
            if max(np.abs(dx).max(initial=0), np.abs(dy).max(initial=0)) < 1e-5:
                break
        return np.stack([x, y], axis=-1)

    def bump_gradient(self, u: np.ndarray, t: float) -> np.ndarray:
        """Return the gradient (N, 2) of a bump map that follows the waves, for shading only."""
        gradient = np.zeros_like(u)
        for a, k, w, phase in self.waves:
            gradient += np.multiply(k, (np.linalg.norm(a) * np.cos(u @ k - w * t + phase))[:, None])
        return gradient


def _cover_everything(u: np.ndarray) -> np.ndarray:
    return np.ones(len(u), bool)


@dataclass(frozen=True)
class Sheet(Surface):
    """A two-sided flat sheet in the body's xy plane. Material coordinates are (u, v, 0).

    Attributes:
        covers: Maps material points (N, 2) to a mask (N,) of those inside the outline.
        extent: Maximum distance of the outline from the body origin.
        ripple: In-plane deformation.
    """

    covers: Callable = _cover_everything
    extent: float = np.inf
    ripple: Ripple = field(default_factory=Ripple)

    @property
    def radius(self) -> float:  # noqa: D102
        """Radius of a sphere that bounds the surface at all times, in scene units."""
        return self.extent + sum(
            float(np.linalg.norm(amplitude)) for amplitude, *_ in self.ripple.waves
        )

    def intersect(  # noqa: D102
        self, origin: np.ndarray, directions: np.ndarray, t: float
    ) -> tuple[np.ndarray, np.ndarray]:
        o, d = self._rays_to_body_frame(origin, directions, t)
        direction_z = np.where(np.abs(d[:, 2]) < 1e-12, 1e-12, d[:, 2])
        depth = -o[2] / direction_z
        depth[depth < NEAR_DEPTH] = np.inf
        u = self.ripple.inverse((o + _zero_if_infinite(depth)[:, None] * d)[:, :2], t)
        depth[~self.covers(u)] = np.inf
        return depth, np.concatenate([u, np.zeros((len(u), 1))], axis=1)

    def deform(self, material: np.ndarray, t: float) -> np.ndarray:  # noqa: D102
        p = self.ripple.forward(material[:, :2], t)
        return np.concatenate([p, np.zeros((len(p), 1))], axis=1)

    def texture_coordinates(self, material: np.ndarray) -> np.ndarray:  # noqa: D102
        return material[:, :2] * self.repeats

    def normal(self, material: np.ndarray, t: float) -> np.ndarray:  # noqa: D102
        gradient = self.ripple.bump_gradient(material[:, :2], t)
        local = np.concatenate([-gradient, -np.ones((len(gradient), 1))], axis=1)
        return _normalize_rows(local) @ _rotation_matrix(self.rotation, t).T


def dot(a: np.ndarray, b: np.ndarray) -> np.ndarray:
    """Compute row-wise dot products (N,), several times faster than summing over a short axis."""
    return np.einsum("ni,ni->n", a, b)


def _rotation_matrix(rotation: Trajectory, t: float) -> np.ndarray:
    return Rotation.from_rotvec(rotation(t)).as_matrix()


def _zero_if_infinite(depth: np.ndarray) -> np.ndarray:
    return np.where(np.isfinite(depth), depth, 0.0)


def _normalize_rows(vectors: np.ndarray) -> np.ndarray:
    return vectors / np.sqrt(dot(vectors, vectors))[:, None]
