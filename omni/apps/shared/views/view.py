"""A part of a frame, and what another frame shows in its place."""

from dataclasses import dataclass, field, replace
from functools import cached_property
from typing import Self

import cv2
import numpy as np

from omni.apps.shared.regions import erode, spread
from omni.apps.shared.views.exposure import estimate_shading
from omni.apps.shared.views.footage import Footage
from omni.geometry.coords import length, pixel_centers, remap_image

__all__ = ["View", "Window", "mean_channels"]

DAMPING = 0.003
"""Squared gradient below which refinement moves little. Colors are relative to the contrast."""

OUTLIER_ERROR = 0.1
"""Squared color difference that suggests another surface."""


@dataclass(frozen=True, eq=False)
class Window:
    """The cells in a `box` of rows and columns of frame `t`.

    Attributes:
        light_cells: Distance over which its views are matched in light. The default corrects
            vignetting, and keeps shadows.
    """

    footage: Footage
    t: int
    box: tuple[slice, slice] = np.s_[0:, 0:]
    light_cells: int = field(default=48, kw_only=True)

    @cached_property
    def grid(self) -> np.ndarray:
        """Centers (R, C, 2) of the cells."""
        return self.footage.grid[self.box].copy()

    @cached_property
    def colors(self) -> np.ndarray:
        """Colors (R, C, 3) of the cells."""
        return self.footage.get_colors(self.t)[self.box].copy()

    @cached_property
    def known(self) -> np.ndarray:
        """Mask (R, C) of the cells outside the masks."""
        return ~self.footage.get_masked(self.t)[self.box]

    @cached_property
    def contrast(self) -> float:
        """Standard deviation of the frame's unmasked colors, which is the unit of differences."""
        colors = self.footage.get_colors(self.t)
        unmasked = ~self.footage.get_masked(self.t)
        return float(cv2.meanStdDev(colors, mask=unmasked.view(np.uint8))[1].mean()) or 1.0

    @cached_property
    def pixel_box(self) -> tuple[slice, slice]:
        """Row and column slices of the pixels."""
        corners = self.grid[(0, -1), (0, -1)].astype(int) + [[0], [1]]
        (left, top), (right, bottom) = self.footage.cell_px * corners
        return np.s_[top:bottom, left:right]

    @cached_property
    def pixel_grid(self) -> np.ndarray:
        """Centers of the pixels in `pixel_box`, in pixels of the frame."""
        corner = self.footage.cell_px * (self.grid[0, 0] - 0.5)
        return corner + pixel_centers(self.footage.frames[self.t][self.pixel_box].shape[:2])

    def to_pixels(self, values: np.ndarray, interpolation: int = cv2.INTER_LINEAR) -> np.ndarray:
        """Enlarge a mask or float32 values (R, C, ...) to the pixels in `pixel_box`."""
        if values.dtype == bool:
            return self.to_pixels(values.view(np.uint8), cv2.INTER_NEAREST).view(bool)
        cell = self.footage.cell_px
        height, width, _ = self.pixel_grid.shape
        return cv2.resize(values, None, None, cell, cell, interpolation)[:height, :width]


@dataclass(frozen=True, eq=False)
class View:
    """Another frame, aligned with a window and matched in exposure.

    Attributes:
        source: Index of the other frame.
        xy: (R, C, 2) float32 positions of the window's cells in it.
        gain: (3,) factors that give it the window's exposure and white balance.
        visible: (R, C) mask of the cells that no unmasked object is known to hide there.
        is_static: Whether the alignment is that of a static scene.
        clean: (H, W, 3) image that replaces the source, and shows what is behind its masks.
    """

    window: Window
    source: int
    xy: np.ndarray
    gain: np.ndarray = field(default_factory=lambda: np.ones(3, np.float32))
    visible: np.ndarray | bool = True
    is_static: bool = True
    clean: np.ndarray | None = None

    @cached_property
    def valid(self) -> np.ndarray:
        """Mask (R, C) of the cells that the source shows."""
        footage = self.window.footage
        if self.clean is None:
            return self.visible & footage.is_unmasked(self.source, self.xy)
        return self.visible & (remap_image(np.ones(footage.size, np.uint8), self.xy, 0, 0) > 0)

    @cached_property
    def sampled(self) -> np.ndarray:
        """Colors (R, C, 3) of the cells with the `gain`, but without the `shading`."""
        footage, clean = self.window.footage, self.clean
        cells = footage.get_colors(self.source) if clean is None else footage.to_cells(clean)
        return cv2.transform(remap_image(cells, self.xy), np.diag(self.gain))

    @cached_property
    def shading(self) -> np.ndarray:
        """Smooth factors (R, C, 3) for the differences in light that the `gain` leaves."""
        own = self.window
        radii = remap_image(own.footage.radii, self.xy) - own.footage.radii[own.box]
        source, target = self.sampled / own.contrast, own.colors / own.contrast
        return estimate_shading(source, target, self.valid & own.known, radii, own.light_cells)

    @cached_property
    def colors(self) -> np.ndarray:
        """Colors (R, C, 3) of the cells, in the window's light."""
        return self.sampled * self.shading

    def refine(self) -> Self:
        """Correct the alignment by one smooth Lucas-Kanade step on the known cells."""
        window = self.window
        usable = erode(self.valid & window.known, 1)
        target = mean_channels(window.colors) / window.contrast
        dx = cv2.Sobel(target, -1, 1, 0, ksize=1, scale=0.5)
        dy = cv2.Sobel(target, -1, 0, 1, ksize=1, scale=0.5)
        change = target - mean_channels(self.sampled) / window.contrast
        products = cv2.merge([dx * dx, dx * dy, dy * dy, dx * change, dy * change])
        a, b, c, u, v = cv2.split(spread(products, usable / (1 + change**2 / OUTLIER_ERROR), 3))
        # The factor keeps straight edges solvable.
        a = 1.01 * a + DAMPING
        c = 1.01 * c + DAMPING
        determinant = a * c - b * b
        step = cv2.merge([(c * u - b * v) / determinant, (a * v - b * u) / determinant])
        return replace(self, xy=self.xy + step.clip(-1, 1))

    def render(self, interpolation: int = cv2.INTER_CUBIC) -> np.ndarray:
        """Return the finite float32 colors of the window's pixels."""
        window = self.window
        motion = window.footage.cell_px * (self.xy - window.grid)
        # Motion that is interpolated between two surfaces would point at neither.
        change = length(cv2.morphologyEx(motion, cv2.MORPH_GRADIENT, np.ones((3, 3), np.uint8)))
        xy = window.to_pixels(motion).copy()
        if (is_edge := change > 2 * window.footage.cell_px).any():
            nearest = window.to_pixels(motion, cv2.INTER_NEAREST)
            cv2.copyTo(nearest, window.to_pixels(is_edge).view(np.uint8), xy)
        frame = window.footage.frames[self.source] if self.clean is None else self.clean
        if frame.dtype != np.uint8 or interpolation == cv2.INTER_CUBIC:  # which is then faster
            frame = frame.astype(np.float32)
        image = remap_image(frame, xy + window.pixel_grid, None, interpolation)
        if window.footage.frames[0].dtype.kind == "f":
            image[~np.isfinite(image)] = 0
        return image * window.to_pixels(cv2.transform(self.shading, np.diag(self.gain)))


def mean_channels(image: np.ndarray) -> np.ndarray:
    """Average the channels of a float32 image (R, C, 3)."""
    return cv2.transform(image, np.full((1, 3), 1 / 3))
