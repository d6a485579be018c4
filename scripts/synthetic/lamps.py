"""Distant lights, under which cones cast hard or soft shadows."""

from collections.abc import Sequence
from dataclasses import dataclass

import numpy as np

from scripts.synthetic.surfaces import Cone

__all__ = ["Lamp"]


@dataclass(frozen=True)
class Lamp:
    """A distant light.

    Attributes:
        direction: (3,) vector toward the light, of any length.
        brightness: Brightness that it adds to a surface that faces it.
        penumbra: Width of the edge of its shadows, in scene units.
    """

    direction: tuple[float, float, float]
    brightness: float
    penumbra: float

    def illuminate(
        self, points: np.ndarray, normals: np.ndarray, casters: Sequence[Cone], t: float
    ) -> np.ndarray:
        """Return the diffuse brightness (N,) at world points (N, 3) with unit normals (N, 3)."""
        toward_lamp = np.divide(self.direction, np.linalg.norm(self.direction))
        brightness = self.brightness * np.maximum(normals @ toward_lamp, 0)
        for cone in casters:
            brightness *= self._measure_transmission(points, toward_lamp, cone, t)
        return brightness

    def _measure_transmission(
        self, points: np.ndarray, toward_lamp: np.ndarray, cone: Cone, t: float
    ) -> np.ndarray:
        """Return the share (N,) of the light that passes a cone, whose ends count as rounded."""
        start, end = cone.locate_ends(t)
        axis = end - start
        sideways = np.cross(toward_lamp, axis)
        sideways /= np.linalg.norm(sideways)
        lamp_view = np.stack([np.cross(sideways, toward_lamp), sideways, toward_lamp])
        length, _, rise = lamp_view @ axis

        reach = max(cone.end_radii) + self.penumbra / 2
        nearby = np.flatnonzero(np.abs(points @ sideways - start @ sideways) < reach)
        along, across, height = lamp_view @ (points[nearby] - start).T

        # The nearest point of the cone's axis, as the lamp sees it.
        fraction = (along / length).clip(0, 1)
        distance = np.sqrt((along - fraction * length) ** 2 + across**2)
        start_radius, end_radius = cone.end_radii
        radius = start_radius + fraction * (end_radius - start_radius)

        # A cone that is thinner than the penumbra hides only a part of the lamp.
        opacity = np.minimum(2 * radius / self.penumbra, 1)
        coverage = (0.5 + (radius - distance) / self.penumbra).clip(0, 1)
        behind = (1 + (fraction * rise - height) / radius).clip(0, 1)
        transmission = np.ones(len(points))
        transmission[nearby] -= opacity * coverage * behind
        return transmission
