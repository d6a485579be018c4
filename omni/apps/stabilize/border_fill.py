"""Render stabilized frames and fill their empty borders from other frames.

Each pixel comes from the frame nearest in time that shows its background. In a pan, the border is
thus made of strips of consecutive frames, which hardly differ in parallax, light or vignetting, and
it keeps its content from one output frame to the next (Peleg and Herman, Panoramic Mosaics by
Manifold Projection, 1997).

Shapes: H x W pixels, M square tiles of P pixels each.
"""

from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass
from functools import lru_cache

import cv2
import numpy as np

from omni.apps.shared.camera.alignment import Alignment
from omni.apps.shared.inpainting.exposure import estimate_gain
from omni.apps.shared.inpainting.spatial import inpaint_spatial
from omni.apps.shared.regions import measure_distance
from omni.apps.stabilize.parallax import Parallax
from omni.apps.stabilize.transforms import Transforms, sample_image
from omni.geometry.coords import inside, pixel_centers, remap_image, tolerance_scale
from omni.geometry.labels import dilate_square, erode_square
from omni.io.images.levels import saturate_cast
from omni.runtime.threads import locked_cache

__all__ = ["BorderFiller", "StabilizedFrame"]

DENSE_GAP_FRAMES = 32
"""Distance in time up to which every frame is a source. Each doubling of it halves the rate."""

CACHED_SOURCES = 320
"""Number of frames whose static pixels are kept. It covers the sources of a frame's borders."""

TILE_CELLS = 8
"""Side of the tiles in which a source is sampled or skipped. A frame has about 256 cells."""

FEATHER_FRACTION = 0.025
"""Width over which a source fades in from its border or a moving object, per short side."""

OPAQUE_TRANSMITTANCE = 0.02
"""Share of a pixel below which later sources are not asked for the rest."""

MAX_INPAINTED_FRACTION = 0.04
"""Borders that no frame covers are inpainted up to this fraction of the short side."""

CONTINUED_FRACTION = 0.01
"""Distance up to which a moving object is continued beyond its frame, per short side."""

NUM_EXPOSURE_SAMPLES = 1500
"""Approximate number of pixels by which the exposure of two frames is compared."""


@dataclass(frozen=True)
class StabilizedFrame:
    """A stabilized frame, and the origin of the pixels (H, W) that its own frame does not cover.

    Attributes:
        image: (H, W, C) colors in the dtype of the video.
        copied: Mask of the pixels that come from other frames.
        guessed: Mask of the pixels that are continued from their surroundings.
        unfilled: Mask of the pixels that remain black.
    """

    image: np.ndarray
    copied: np.ndarray
    guessed: np.ndarray
    unfilled: np.ndarray


class BorderFiller:
    """Renderer of stabilized frames whose borders come from other frames of the same shot.

    Args:
        frames: T source frames (H, W, C).
        transforms: Stabilizing transforms.
        camera: Alignment of the background. If None, the borders stay black.
        background: Returns the (H, W) bool mask of a frame's static pixels. Defaults to all pixels.
        parallax: Deviation of the background from `camera`. Defaults to none.
    """

    def __init__(
        self,
        frames: Sequence[np.ndarray] | np.ndarray,
        transforms: Transforms,
        camera: Alignment | None = None,
        background: Callable[[int], np.ndarray] | None = None,
        parallax: Parallax | None = None,
    ):
        self._frames = frames
        self._transforms = transforms
        self._camera = camera
        self._background = background
        self._parallax = parallax
        self._size = frames[0].shape[:2]
        self._cell_px = round(tolerance_scale(self._size))
        self._get_clearance = locked_cache(self._measure_clearance, CACHED_SOURCES)
        self._get_gain = lru_cache(4 * CACHED_SOURCES)(self._compare_exposure)

    def render(self, t: int) -> StabilizedFrame:
        """Render the frame with index `t`."""
        frame = self._frames[t]
        source_xy = self._transforms.compute_source_xy(t, self._size).astype(np.float32)
        facing = _find_facing(
            np.linalg.inv(self._transforms.views[t] @ self._transforms.matrices[t]),
            pixel_centers(self._size),
        )
        image = sample_image(frame, source_xy)
        own = inside(source_xy, self._size) & facing
        copied, guessed = np.zeros((2, *self._size), bool)
        if self._camera is not None and not own.all():
            fill, copied, covered = self._copy_background(t, source_xy, facing, ~own)
            cv2.copyTo(fill, copied.view(np.uint8), image)
            radius = round(MAX_INPAINTED_FRACTION * min(self._size))
            covered = erode_square(dilate_square(covered | own, radius), radius)
            guessed = covered & ~own & ~copied
            if guessed.any():
                moving = own & (self._sample_clearance(t, source_xy) == 0)
                image = self._guess(image, guessed, ~covered, moving)
        unfilled = ~(own | copied | guessed)
        image[unfilled] = 0
        return StabilizedFrame(saturate_cast(image, frame.dtype), copied, guessed, unfilled)

    def _copy_background(
        self, t: int, source_xy: np.ndarray, facing: np.ndarray, missing: np.ndarray
    ) -> tuple[np.ndarray, np.ndarray, np.ndarray]:
        """Composite the sources of frame `t` from the nearest to the farthest.

        Args:
            t: Index of the frame.
            source_xy: (H, W, 2) positions of the output's pixels in it.
            facing: (H, W) mask of the positions that are in front of its camera.
            missing: (H, W) mask of the pixels to fill.

        Returns:
            The float32 colors, the mask of the missing pixels that have one, and the mask of those
            that are inside any source, even if only behind a moving object.
        """
        tiles = _Tiles(self._size, TILE_CELLS * self._cell_px)
        positions = tiles.split(source_xy)
        facing = tiles.split(facing)
        is_missing = tiles.split(missing)
        transmittance = is_missing.astype(np.float32)
        total = np.zeros_like(transmittance)
        colors = np.zeros((*total.shape, self._frames[t].shape[2]), np.float32)
        covered = np.zeros_like(is_missing)
        unfinished = transmittance.max(1) > OPAQUE_TRANSMITTANCE
        corners = positions[:, tiles.corners]
        height, width = self._size
        for s, gain, outline in self._list_sources(t, corners):
            overlaps = (outline.max(1) >= 0).all(1) & (outline.min(1) <= (width, height)).all(1)
            rows = np.flatnonzero(unfinished & overlaps)
            if not len(rows):
                continue
            matrix = self._map_frames(t, s)
            shift = outline[rows] - cv2.perspectiveTransform(corners[rows], matrix)
            xy = cv2.perspectiveTransform(positions[rows], matrix) + tiles.bilinear @ shift
            x, y = cv2.split(xy)
            margin = np.minimum(np.minimum(x, width - x), np.minimum(y, height - y))
            seen = (margin >= 0) & (_find_facing(matrix, positions[rows]) == facing[rows])
            covered[rows] |= seen & is_missing[rows]
            distance = np.minimum(margin + 0.5, self._sample_clearance(s, xy))
            opacity = np.minimum(distance / (FEATHER_FRACTION * min(self._size)), 1) ** 2
            weight = np.where(seen, transmittance[rows] * opacity, 0)
            sampled = sample_image(self._frames[s], xy)
            colors[rows] += np.nan_to_num(sampled, False, 0, 0, 0) * gain * weight[..., None]
            total[rows] += weight
            transmittance[rows] -= weight
            unfinished[rows] = transmittance[rows].max(1) > OPAQUE_TRANSMITTANCE
            if not unfinished.any():
                break
        colors /= np.maximum(total, 1e-12)[..., None]
        return tiles.join(colors), tiles.join(total > 0), tiles.join(covered)

    def _guess(
        self, image: np.ndarray, missing: np.ndarray, black: np.ndarray, moving: np.ndarray
    ) -> np.ndarray:
        """Inpaint pixels (H, W) from the background, or from a `moving` object beside them."""
        beside = missing & dilate_square(moving, round(CONTINUED_FRACTION * min(self._size)))
        if (rest := missing & ~beside).any():
            image = inpaint_spatial(image, rest, black | moving | beside)
        return inpaint_spatial(image, beside, black) if beside.any() else image

    def _list_sources(self, t: int, xy: np.ndarray) -> Iterator[tuple[int, np.ndarray, np.ndarray]]:
        """Yield the sources of a frame, nearest first, with their gain (C,) and its `xy` in them.

        Both are passed on between successive sources, because those overlap and must join.
        """
        assert self._camera is not None
        shot = np.flatnonzero(self._camera.shots == self._camera.shots[t])
        gaps = np.abs(shot - t)
        strides = 2 ** np.ceil(np.log2(np.maximum(gaps / DENSE_GAP_FRAMES, 1)))
        chosen = shot % strides == 0
        reference = np.abs(self._transforms.matrices[shot] - np.eye(3)).sum((1, 2)).argmin()
        chosen[[0, reference, -1]] = True
        latest = dict.fromkeys((False, True), (t, np.ones(1, np.float32), xy))
        for s in sorted(shot[chosen & (gaps > 0)].tolist(), key=lambda s: abs(s - t)):
            previous, gain, before = latest[s > t]
            after = cv2.perspectiveTransform(before, self._map_frames(previous, s))
            if self._parallax is not None:
                after += self._parallax.sample(previous, s, before)
            latest[s > t] = s, gain * self._get_gain(s, previous), after
            yield latest[s > t]

    def _map_frames(self, source: int, target: int) -> np.ndarray:
        """Return the homography (3, 3) of the background between two frames."""
        assert self._camera is not None
        return np.linalg.solve(self._camera.matrices[target], self._camera.matrices[source])

    def _compare_exposure(self, source: int, target: int) -> np.ndarray:
        """Return the gain (C,) between two frames.

        All of their overlap is compared. Along a seam alone, vignetting or a misaligned red fence
        would pass for a change of exposure.
        """
        spacing = max(1, round((np.prod(self._size) / NUM_EXPOSURE_SAMPLES) ** 0.5))
        grid = np.floor(pixel_centers(self._size, spacing)) + np.float32(0.5)
        xy = cv2.perspectiveTransform(grid, self._map_frames(source, target))
        overlap = inside(xy, self._size)
        before = sample_image(self._frames[source], grid)
        after = sample_image(self._frames[target], xy)
        return estimate_gain(before[overlap], after[overlap])

    def _sample_clearance(self, t: int, xy: np.ndarray) -> np.ndarray:
        """Return the distance in pixels from positions (A, B, 2) to what moves in frame `t`."""
        cells = remap_image(self._get_clearance(t).astype(np.float32), xy / self._cell_px)
        return self._cell_px * np.maximum(cells - 1, 0)

    def _measure_clearance(self, t: int) -> np.ndarray:
        """Return the uint8 distance of each cell of a frame from the nearest that moves."""
        cell = self._cell_px
        static = np.ones(self._size, bool) if self._background is None else self._background(t)
        cells = erode_square(static, cell // 2)[cell // 2 :: cell, cell // 2 :: cell]
        return measure_distance(~cells, exact=False).clip(max=255).astype(np.uint8)


class _Tiles:
    """Converts between images (H, W, ...) of a `size` and their tiles (M, P, ...).

    Attributes:
        corners: Indices of the four corners among the pixels of a tile.
        bilinear: (P, 4) weights that interpolate between the corners.
    """

    def __init__(self, size: tuple[int, int], side: int):
        self._size = size
        self._side = side
        self._rows, self._columns = (-(-length // side) for length in size)
        self.corners = [0, side - 1, -side, -1]
        ramps = np.linspace((1, 0), (0, 1), side, dtype=np.float32)
        self.bilinear = np.kron(ramps, ramps)

    def split(self, image: np.ndarray) -> np.ndarray:
        """Cut an image into tiles, repeating its last row and column to complete them."""
        side = self._side
        padding = [(0, -length % side) for length in self._size] + [(0, 0)] * (image.ndim - 2)
        grid = np.pad(image, padding, "edge").reshape(self._rows, side, self._columns, side, -1)
        return grid.swapaxes(1, 2).reshape(-1, side * side, *image.shape[2:])

    def join(self, tiles: np.ndarray) -> np.ndarray:
        """Invert `split`."""
        side = self._side
        grid = tiles.reshape(self._rows, self._columns, side, side, -1).swapaxes(1, 2)
        image = grid.reshape(self._rows * side, self._columns * side, *tiles.shape[2:])
        return np.ascontiguousarray(image[: self._size[0], : self._size[1]])


def _find_facing(matrix: np.ndarray, xy: np.ndarray) -> np.ndarray:
    """Mark the positions (A, B, 2) that a homography keeps in front of the camera.

    After half a turn, the others would land inside the frame too, upside down.
    """
    return cv2.transform(xy, matrix[2:] * np.sign(np.linalg.det(matrix))) > 0
