"""Render stabilized frames and fill their empty borders from other frames.

Each pixel comes from the frame nearest in time that shows its background. In a pan, the border is
thus made of strips of consecutive frames, which hardly differ in parallax, light or vignetting, and
it keeps its content from one output frame to the next (Peleg and Herman, Panoramic Mosaics by
Manifold Projection, 1997). Something that stays in its place in all frames, such as a slow car, is
taken whole from one of them instead.

Shapes: H x W pixels of the output, M square tiles of P pixels each.
"""

from dataclasses import dataclass
from heapq import merge

import cv2
import numpy as np

from omni.apps.shared.inpainting.spatial import inpaint_spatial
from omni.apps.shared.regions import keep_connected, measure_distance
from omni.apps.shared.views.aligner import Aligner
from omni.apps.shared.views.footage import Images
from omni.apps.shared.views.view import View, Window
from omni.apps.stabilize.static_pixels import UNLABELED
from omni.apps.stabilize.transforms import Transforms, sample_image
from omni.geometry.coords import inside, pixel_centers, remap_image
from omni.geometry.labels import dilate_square, erode_square, label_components
from omni.io.images.levels import saturate_cast

__all__ = ["BorderFiller", "StabilizedFrame"]

DENSE_GAP_FRAMES = 32
"""Distance in time up to which every frame is a source. Each doubling of it halves the rate."""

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

MIN_STRUCTURE_FRACTION = 0.02
"""Half the width from which an area that is never revealed is a structure, per short side."""

STRUCTURE_STRIDE = 4
"""Spacing of the frames from which such a structure may be taken."""

MIN_LINGERING_FRAMES = 8
"""Number of sources in which an area must be hidden for what hides it to stay."""

MIN_HIDDEN_FRACTION = 0.4
"""Or else, the fraction of its place that none reveals. What only passes would be shown twice."""

MIN_UNLABELED_FRACTION = 0.75
"""Or else, the fraction of the area that no labeled object hides, so that scenery must."""


@dataclass(frozen=True)
class StabilizedFrame:
    """A stabilized frame, and the origin of the pixels (H, W) that its own frame does not cover.

    Attributes:
        image: (H, W, C) colors in the dtype of the video.
        copied: Mask of the pixels that come from other frames.
        guessed: Mask of the pixels whose background no frame shows.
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
        aligner: Views of the frames, with moving objects masked. If None, borders stay black.
    """

    def __init__(self, frames: Images, transforms: Transforms, aligner: Aligner | None = None):
        self._frames = frames
        self._transforms = transforms
        self._aligner = aligner
        self._side = min(frames[0].shape[:2])

    def render(self, t: int) -> StabilizedFrame:
        """Render the frame with index `t`."""
        frame = self._frames[t]
        source_xy = self._transforms.compute_source_xy(t, frame.shape[:2]).astype(np.float32)
        size = source_xy.shape[:2]
        inverse = np.linalg.inv(self._transforms.views[t] @ self._transforms.matrices[t])
        facing = _find_facing(inverse, pixel_centers(size))
        image = sample_image(frame, source_xy)
        own = inside(source_xy, frame.shape[:2]) & facing
        copied, guessed = np.zeros((2, *size), bool)
        if self._aligner is not None and not own.all():
            border = _Border(self._aligner, t, source_xy, facing)
            copied, covered = border.copy_background(self._list_sources(t), image, ~own)
            frozen = border.copy_structures(image, covered * ~copied, ~own)
            copied &= ~frozen
            radius = round(MAX_INPAINTED_FRACTION * self._side)
            covered = erode_square(dilate_square((covered > 0) | own, radius), radius)
            guessed = (covered & ~own & ~copied) | frozen
            if (missing := guessed & ~frozen).any():
                moving = own & (border.sample_clearance(t, source_xy) == 0)
                image = self._guess(image, missing, ~covered, moving)
        unfilled = ~(own | copied | guessed)
        image[unfilled] = 0
        return StabilizedFrame(saturate_cast(image, frame.dtype), copied, guessed, unfilled)

    def _guess(
        self, image: np.ndarray, missing: np.ndarray, black: np.ndarray, moving: np.ndarray
    ) -> np.ndarray:
        """Inpaint pixels (H, W) from the background, or from a `moving` object beside them."""
        beside = missing & dilate_square(moving, round(CONTINUED_FRACTION * self._side))
        if (rest := missing & ~beside).any():
            image = inpaint_spatial(image, rest, black | moving | beside)
        return inpaint_spatial(image, beside, black) if beside.any() else image

    def _list_sources(self, t: int) -> tuple[list[int], list[int]]:
        """Return the sources before and after a frame, nearest first."""
        shot = np.flatnonzero(self._transforms.shots == self._transforms.shots[t])
        strides = 2 ** np.ceil(np.log2(np.maximum(np.abs(shot - t) / DENSE_GAP_FRAMES, 1)))
        chosen = shot % strides == 0
        reference = np.abs(self._transforms.matrices[shot] - np.eye(3)).sum((1, 2)).argmin()
        chosen[[0, reference, -1]] = True
        return shot[chosen & (shot < t)][::-1].tolist(), shot[chosen & (shot > t)].tolist()


class _Border:
    """The pixels of one output frame, which are at `source_xy` (H, W, 2) in or around frame `t`.

    Those that are not `facing` (H, W) are behind its camera.
    """

    def __init__(self, aligner: Aligner, t: int, source_xy: np.ndarray, facing: np.ndarray):
        self._aligner = aligner
        self._footage = footage = aligner.footage
        self._t = t
        self._tiles = _Tiles(facing.shape, TILE_CELLS * footage.cell_px)
        self._positions = self._tiles.split(source_xy / footage.cell_px)
        self._facing = self._tiles.split(facing)
        self._side = min(footage.frames[t].shape[:2])
        self._feather = FEATHER_FRACTION * self._side
        self._views: list[View] = []

    def copy_background(
        self, sides: tuple[list[int], list[int]], image: np.ndarray, missing: np.ndarray
    ) -> tuple[np.ndarray, np.ndarray]:
        """Composite the sources on both `sides` into the `missing` pixels (H, W) of an image.

        Returns:
            The mask of the pixels that got a color, and the number of sources that each is inside,
            even if only behind a moving object.
        """
        tiles = self._tiles
        is_missing = tiles.split(missing)
        transmittance = is_missing.astype(np.float32)
        total = np.zeros_like(transmittance)
        colors = np.zeros((*total.shape, 3), np.float32)
        covered = np.zeros_like(total)
        unfinished = transmittance.max(1) > OPAQUE_TRANSMITTANCE
        window = Window(self._footage, self._t)
        paths = [self._aligner.by_flow(window, s, self._positions[:, tiles.corners]) for s in sides]
        for view in merge(*paths, key=lambda view: abs(view.source - self._t)):
            overlaps = (view.xy.max(1) >= 0) & (view.xy.min(1) <= self._footage.size[::-1])
            if not len(rows := np.flatnonzero(unfinished & overlaps.all(1))):
                continue
            self._views.append(view)
            xy, margin = self._locate(view, rows)
            covered[rows] += (margin > 0) & is_missing[rows]
            distance = np.minimum(margin, self.sample_clearance(view.source, xy))
            opacity = np.minimum(distance / self._feather, 1) ** 2
            weight = transmittance[rows] * opacity
            colors[rows] += self._sample(view, xy) * weight[..., None]
            total[rows] += weight
            transmittance[rows] -= weight
            unfinished[rows] = transmittance[rows].max(1) > OPAQUE_TRANSMITTANCE
            if not unfinished.any():
                break
        copied = tiles.join(total > 0)
        fill = tiles.join(colors / np.maximum(total, 1e-12)[..., None])
        cv2.copyTo(fill, copied.view(np.uint8), image)
        return copied, tiles.join(covered)

    def copy_structures(
        self, image: np.ndarray, hiding: np.ndarray, border: np.ndarray
    ) -> np.ndarray:
        """Copy what stays before wide areas of the `border` (H, W), and return its mask.

        `hiding` (H, W) counts the sources that hide each pixel, unless one of them shows it.
        """
        hidden = hiding > 0
        frozen = np.zeros_like(hidden)
        radius = round(MIN_STRUCTURE_FRACTION * self._side)
        count, areas = label_components(keep_connected(hidden, erode_square(hidden, radius)))
        # Few sources are tried, and always the same, so that the choice lasts from frame to frame.
        views = [view for view in self._views if view.source % STRUCTURE_STRIDE == 0] or self._views
        for area in (areas == k for k in range(1, count)):
            inner = self._tiles.split(area)
            rows = np.flatnonzero(inner.any(1))
            shares = [self._find_cover(view, rows)[2][inner[rows]].mean() for view in views]
            view = views[np.argmax(shares >= 0.95 * np.max(shares))]  # the nearest that has it all
            everywhere = np.arange(len(view.xy))
            xy, margin, cover = map(self._tiles.join, self._find_cover(view, everywhere))
            structure = keep_connected(cover, area, min_fraction=MIN_HIDDEN_FRACTION)
            marks = self._footage.masks(view.source).view(np.uint8)
            marks = remap_image(marks, xy, 0, cv2.INTER_NEAREST)
            is_scenery = np.mean(marks[area] == UNLABELED) > MIN_UNLABELED_FRACTION
            structure |= area & (is_scenery or hiding[area].mean() >= MIN_LINGERING_FRAMES)
            distance = measure_distance(structure & ~frozen, exact=False)
            opacity = (np.minimum(self._feather - distance, margin) / self._feather).clip(0, 1)
            opacity = np.where(hidden, opacity > 0, opacity) * border
            image += opacity[..., None] * (self._sample(view, xy) - image)
            frozen |= opacity > 0.5
        return frozen

    def _find_cover(self, view: View, rows: np.ndarray) -> tuple[np.ndarray, ...]:
        """Do `_locate`, and also mark the pixels (M, P) at which the source shows what moves."""
        xy, margin = self._locate(view, rows)
        return xy, margin, (self.sample_clearance(view.source, xy) == 0) & (margin > 0)

    def sample_clearance(self, s: int, xy: np.ndarray) -> np.ndarray:
        """Return the distance in pixels from positions (A, B, 2) to what moves in frame `s`."""
        footage = self._footage
        cells = remap_image(footage.get_clearance(s).astype(np.float32), xy / footage.cell_px)
        return footage.cell_px * np.maximum(cells - 1, 0)

    def _locate(self, view: View, rows: np.ndarray) -> tuple[np.ndarray, np.ndarray]:
        """Return the pixels (M, P, 2) of some tiles in a source, and their margins (M, P)."""
        matrix = self._aligner.get_plane(self._t, view.source)
        positions = self._positions[rows]
        shift = view.xy[rows] - cv2.perspectiveTransform(positions[:, self._tiles.corners], matrix)
        xy = cv2.perspectiveTransform(positions, matrix) + self._tiles.bilinear @ shift
        xy *= self._footage.cell_px
        x, y = cv2.split(xy)
        height, width, _ = self._footage.frames[view.source].shape
        margin = np.minimum(np.minimum(x, width - x), np.minimum(y, height - y))
        seen = (margin >= 0) & (_find_facing(matrix, positions) == self._facing[rows])
        return xy, np.where(seen, margin + 0.5, 0)

    def _sample(self, view: View, xy: np.ndarray) -> np.ndarray:
        sampled = sample_image(self._footage.frames[view.source], xy)
        return np.nan_to_num(sampled, False, 0, 0, 0) * view.gain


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
