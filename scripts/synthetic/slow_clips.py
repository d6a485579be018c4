"""Slow clips with exact tracks, and with disturbances that key frames could miss.

A textured disk drifts and turns over panning ground. Positions are complex numbers `x + iy`.
"""

from dataclasses import dataclass
from functools import cache

import cv2
import numpy as np

__all__ = ["TRAITS", "SlowClip"]

TRAITS = "shake", "vibration", "occluder", "ball", "flash", "cut"
GROUND, DISK, BALL, OCCLUDER = range(4)
TINTS = (110, 130, 120), (200, 90, 60), (250, 240, 20), (60, 70, 170)

BALL_RADIUS_PX = 4


@dataclass(frozen=True)
class SlowClip:
    """A clip with some of the TRAITS. Those that are events happen just after its middle."""

    traits: tuple[str, ...] = ()
    num_frames: int = 48
    size: tuple[int, int] = (192, 256)
    vibration_px: float = 0.5
    vibration_period_frames: int = 3

    @property
    def event(self) -> int:
        """First frame of the event."""
        return self.num_frames // 2 + 1

    def render(self, hidden: int | None = None) -> np.ndarray:
        """Return the frames (T, H, W, 3) uint8, optionally without one layer."""
        frames = np.random.default_rng(0).normal(0, 1, (self.num_frames, *self.size, 3))
        for t, frame in enumerate(frames):
            image = np.zeros_like(frame, np.float32)
            for layer in sorted({GROUND, DISK, BALL, OCCLUDER} - {hidden}):
                local = self._to_layer(layer, self._pixels, t)
                if (cover := (0.5 + self._measure_depth(layer, local)).clip(0, 1)).any():
                    xy = np.complex64(local)[..., None].view(np.float32) + 256
                    texture = _make_texture(layer + 4 * int(self._is_after_cut(t)))
                    detail = cv2.remap(texture, xy, None, cv2.INTER_CUBIC, None, cv2.BORDER_REFLECT)
                    image += cover[..., None] * (TINTS[layer] + detail * (layer != BALL) - image)
            image = 255 - image if self._is_after_cut(t) else image
            frame += image * (1.7 if "flash" in self.traits and t == self.event else 1)
        return np.uint8(np.rint(frames).clip(0, 255))

    def segment(self, t: int) -> np.ndarray:
        """Return the uint8 layer (H, W) that each pixel of a frame shows."""
        return np.uint8(self._find_layers(self._pixels, t))

    def query_center(self, layer: int, t: int) -> tuple[int, float, float]:
        """Return the query (t, y, x) at the center of a layer."""
        center = self._place(layer, t)[0]
        return t, center.imag, center.real

    def track(self, queries: np.ndarray) -> tuple[np.ndarray, np.ndarray]:
        """Return the positions (N, T, 2) and the visibility (N, T) of queries (N, 3)."""
        starts, z, times = queries[:, :1], queries[:, 1:] @ [[1j], [1]], np.arange(self.num_frames)
        layers, paths = self._find_layers(z, starts), []
        for layer in (GROUND, DISK, BALL, OCCLUDER):
            center, turn = self._place(layer, times)
            paths.append(center + turn * self._to_layer(layer, z, starts))
        xy = (z := np.choose(layers, paths))[..., None].view(float)
        visible = (self._find_layers(z, times) == layers) & ((xy > 0) & (xy < self.size[::-1])).all(
            2
        )
        return np.float32(xy), visible & (self._is_after_cut(times) == self._is_after_cut(starts))

    @property
    def _pixels(self) -> np.ndarray:
        y, x = np.indices(self.size) + 0.5
        return x + 1j * y

    def _is_after_cut(self, t):
        return (t >= self.event) & ("cut" in self.traits)

    def _place(self, layer, t):
        """Return the center and the rotation of a layer at times (...)."""
        (height, width), flight = self.size, np.maximum(t - self.event + 1, 0)
        shake = ("shake" in self.traits) * (1.5 * np.sin(2.3 * t) + 1.2j * np.sin(1.4 * t + 1))
        ground = (width + 1j * height) / 2 + (-0.35 + 0.1j) * t + shake
        swing = self.vibration_px * np.sin(2 * np.pi * t / self.vibration_period_frames)
        offsets = (
            0,
            -0.15 * width + 0.9 * t + 1j * swing * ("vibration" in self.traits),
            -0.35 * width + 0.38j * height + (12 - 16j) * flight + 0.9j * flight**2,
            (t - self.event - 1) * 0.38 * width,
        )
        return ground + offsets[layer], np.exp(0.006j * t * (layer == DISK))

    def _to_layer(self, layer, z, t):
        center, turn = self._place(layer, t)
        return (z - center) / turn

    def _measure_depth(self, layer, local):
        """Return how far points of a layer are inside its outline."""
        if layer == OCCLUDER:
            return (0.15 * self.size[1] if "occluder" in self.traits else -1) - np.abs(local.real)
        radii = np.inf, 0.18 * self.size[0], BALL_RADIUS_PX if "ball" in self.traits else -1
        return radii[layer] - np.abs(local)

    def _find_layers(self, z, t):
        depths = (self._measure_depth(k, self._to_layer(k, z, t)) for k in range(len(TINTS)))
        return np.max([layer * (depth > 0) for layer, depth in enumerate(depths)], 0)


@cache
def _make_texture(seed: int) -> np.ndarray:
    rng, texture = np.random.default_rng(seed), np.zeros((512, 512, 3), np.float32)
    for blur, channels in ((1.5, 1), (4, 1), (10, 3)):
        noise = cv2.GaussianBlur(rng.normal(size=(512, 512, channels)), (0, 0), blur)
        texture += 16 * np.atleast_3d(noise / noise.std())
    return texture
