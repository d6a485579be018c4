"""Align the other frames of a shot with a window: by a plane, by depth, or along the flow."""

from collections.abc import Callable, Iterable, Iterator, Sequence
from dataclasses import replace
from functools import partial

import cv2
import numpy as np

from omni.apps.shared.regions import spread
from omni.apps.shared.views.cameras import MIN_TRACKS, fit_cameras, fit_plane, project
from omni.apps.shared.views.exposure import estimate_gain
from omni.apps.shared.views.footage import CACHED_FRAMES
from omni.apps.shared.views.sweep import Sweep
from omni.apps.shared.views.tracks import CornerTracks, FlowTracks
from omni.apps.shared.views.view import View, Window, mean_channels
from omni.geometry.coords import length, pixel_centers, remap_image, transform_points
from omni.runtime.threads import locked_cache

__all__ = ["Aligner"]

TRACK_SPACING_CELLS = 10
"""Spacing of the points to which a frame's plane is fitted, and the widest near a hole."""

FLOW_SPACING_CELLS = 4
"""Spacing of the flow that is followed."""

NUM_NEAR_TRACKS = 600
"""Number of the tracks nearest to a window to which its cameras are fitted."""

FOLLOWING_TOLERANCE = 0.3
"""Fraction of a subject's motion within which a track follows it, as those on its shadow do."""

MIN_TRAVEL_CELLS = 4.0
"""Distance that the subject must have moved against the scene for that test."""

NUM_VIEWS = 2
"""Number of sources on either side that should show a wanted cell, so that they can be compared."""

MIN_USEFUL_FRACTION = 0.15
"""Fraction of the wanted cells to which a source must add."""

MAX_SWEPT_CELLS = 36_000
"""Size of a window above which its depth is found at half the resolution."""

FLOW_NOISE_CELLS = 0.15
"""Deviation from the plane that is taken for an error of the flow, which must not add up."""

REACH_FRACTION = 0.12
"""Distance beyond the frame at which that deviation has faded to 1/e, per short side."""

MAX_FLOW_ERROR_CELLS = 2.0
"""Forward-backward error at which a point is occluded, and the speed of one that moves."""


class Aligner:
    """Source of views of the unmasked scene. Frames that cannot be aligned yield none.

    Args:
        tracks: The masked video, and its motion outside the masks.
        camera: (T, 3, 3) matrices that align its background, in pixels, if they are known.

    Attributes:
        find_plane: Function that returns the dominant homography between two frames, or None.
    """

    def __init__(self, tracks: FlowTracks | CornerTracks, camera: np.ndarray | None = None):
        self.footage = tracks.footage
        self._tracks = tracks
        scale = np.diag([self.footage.cell_px, self.footage.cell_px, 1])
        self._camera = None if camera is None else camera @ scale
        self.find_plane = locked_cache(self._fit_plane, 10 * CACHED_FRAMES)
        self._get_gain = locked_cache(self._compare_exposure, 10 * CACHED_FRAMES)
        self._get_deviation = locked_cache(self._measure_deviation, 10 * CACHED_FRAMES)

    def get_plane(self, t: int, s: int) -> np.ndarray:
        """Do `find_plane` for frames that are known to have one, as all do with a `camera`."""
        plane = self.find_plane(t, s)
        assert plane is not None
        return plane

    def by_plane(self, window: Window, sources: Iterable[int]) -> Iterator[View]:
        """Follow the dominant motion, which reaches any frame of the shot without much drift."""
        for s in sources:
            if (plane := self.find_plane(window.t, s)) is not None:
                xy = cv2.perspectiveTransform(window.grid, plane)
                yield View(window, s, xy, self._get_gain(window.t, s))

    def by_depth(
        self,
        window: Window,
        sources: Sequence[int],
        wanted: np.ndarray | None = None,
        also: Sequence[int] = (),
        subject: Callable[[int], np.ndarray] | None = None,
        is_fine: bool = False,
    ) -> list[View]:
        """Follow the static scene with its parallax, also behind the masks.

        Args:
            window: The cells to align.
            sources: Frames in the order of preference. Without any, the tracks give the depth.
            wanted: (R, C) mask. If given, only the sources that are needed to show it are taken.
            also: Further frames, which are always returned, but not asked for the depth.
            subject: Returns the center (2,) in a frame of an object whose shadow must not pass for
                scenery. Defaults to that of the masks.
            is_fine: Whether thin structures need the depth of every cell, which is slower.
        """
        t = window.t
        frames = [*dict.fromkeys([*sources, *also])]
        start, end, weight = self._select_tracks(window, frames, subject or self.footage.get_center)
        counts = np.sum(end[..., 0] >= 0, 1)
        ends = {frames[k]: end[k] for k in np.flatnonzero(counts >= MIN_TRACKS)}
        if not ends:
            return []
        matrices, depths = fit_cameras(start, np.array([*ends.values()]), weight)
        cameras = {t: np.eye(3, 4), **dict(zip(ends, matrices, strict=True))}
        sweep = Sweep(start, depths, weight, window.grid)
        chosen = [s for s in sources if s in ends]
        if wanted is not None:
            guess = partial(project, xy=window.grid, depth=sweep.prior)
            shown = {s: self.footage.is_unmasked(s, guess(cameras[s])) for s in chosen}
            chosen = _choose_sources(t, shown, wanted)
        used = [s for s in ends if s in {*chosen, *also}]
        gains = {s: self._estimate_gain(t, s, start[::2], ends[s][::2]) for s in used}
        images = [self._read_gray(s, gains.get(s, 1) / window.contrast) for s in (t, *chosen)]
        stride = 1 if is_fine and window.known.size < MAX_SWEPT_CELLS else 2
        swept = [cameras[s] for s in (t, *chosen)]
        depth = sweep.find_depth(images, swept, stride) if chosen else sweep.prior
        return [View(window, s, project(cameras[s], window.grid, depth), gains[s]) for s in used]

    def by_flow(
        self, window: Window, path: Iterable[int], start: np.ndarray | None = None
    ) -> Iterator[View]:
        """Follow any smooth motion through the frames of a `path`, also beyond their borders.

        The flow is interpolated in the masks (Xu et al., Deep Flow-Guided Video Inpainting, 2019).
        Positions and exposure are passed on from frame to frame, so that successive views join.
        `start` (A, B, 2) replaces the window's cells, and then only the positions and gains hold.
        """
        view = View(window, window.t, window.grid if start is None else start)
        for s in path:
            t = view.source
            if (xy := self._step(t, s, view.xy)) is None:
                return
            visible = view.visible
            if start is None and (back := self._step(s, t, xy)) is not None:
                visible = visible & (length(back - view.xy) < MAX_FLOW_ERROR_CELLS)
            view = View(window, s, xy, view.gain * self._get_gain(t, s), visible, False)
            yield view

    def hide_movers(self, view: View) -> View:
        """Invalidate the cells of a view that do not follow the dominant motion in its source."""
        visible = view.visible
        for s in self.footage.list_neighbors(view.source, [1]):
            if self.find_plane(view.source, s) is not None:
                deviation = length(self._get_deviation(view.source, s))
                speed = remap_image(deviation, view.xy / FLOW_SPACING_CELLS)
                visible &= speed < MAX_FLOW_ERROR_CELLS
        return replace(view, visible=visible)

    def _select_tracks(
        self, window: Window, frames: list[int], subject: Callable[[int], np.ndarray]
    ) -> tuple[np.ndarray, np.ndarray, np.ndarray]:
        """Return the starts (N, 2), ends (S, N, 2) and weights (N,) of the scene near a window."""
        low, high = window.grid[0, 0], window.grid[-1, -1]
        reach = np.sqrt(window.known.size) / 2
        spacing = np.clip(round(4 * reach / NUM_NEAR_TRACKS**0.5), 3, TRACK_SPACING_CELLS)
        start = self._tracks.list_points(window.t, spacing)
        distance = length(start - start.clip(low, high))
        near = np.argsort(distance, kind="stable")[: max(NUM_NEAR_TRACKS, np.sum(distance == 0))]
        start = start[near]
        end = np.empty((len(frames), *start.shape), np.float32)
        center = subject(window.t)
        votes = np.zeros(len(start))
        for s, xy in zip(frames, end, strict=True):
            xy[:] = self._tracks.move(window.t, s, start)
        for s, xy in zip(frames[::3], end[::3], strict=True):
            shift = subject(s) - center
            if np.isfinite(shift).all() and (plane := fit_plane(start, xy)) is not None:
                travel = length(center + shift - transform_points(plane, center))
                if travel > MIN_TRAVEL_CELLS:
                    margin = FOLLOWING_TOLERANCE * travel - length(xy - start - shift)
                    votes += np.nan_to_num(np.sign(margin))
        end[:, votes > 0] = np.nan
        return start, end, 1 / (1 + (distance[near] / (reach / 2)) ** 2)

    def _read_gray(self, t: int, gain: np.ndarray | float) -> np.ndarray:
        """Return the brightness (h, w) of a frame times `gain`, which is NaN in its masks."""
        gray = mean_channels(self.footage.get_colors(t)) * np.float32(np.mean(gain))
        gray[self.footage.get_masked(t)] = np.nan
        return gray

    def _fit_plane(self, t: int, s: int) -> np.ndarray | None:
        if self._camera is not None:
            return np.linalg.solve(self._camera[s], self._camera[t])
        start = self._tracks.list_points(t, TRACK_SPACING_CELLS)
        plane = fit_plane(start, self._tracks.move(t, s, start))
        return np.eye(3) if plane is None and abs(s - t) == 1 else plane  # as when all is masked

    def _compare_exposure(self, t: int, s: int) -> np.ndarray:
        """Return the gain (3,) that gives frame `s` the exposure of frame `t`.

        All of their overlap is compared. Along a seam alone, vignetting or a misaligned red fence
        would pass for a change of exposure.
        """
        grid = pixel_centers(self.footage.size, max(1, min(self.footage.size) // 24))
        xy = cv2.perspectiveTransform(grid, self.get_plane(t, s))
        return self._estimate_gain(t, s, grid.reshape(-1, 2), xy.reshape(-1, 2))

    def _estimate_gain(self, t: int, s: int, start: np.ndarray, end: np.ndarray) -> np.ndarray:
        """Do `_compare_exposure` at matching positions (N, 2), of which `end` may be NaN."""
        footage = self.footage
        start, end = start[None], np.nan_to_num(end[None], nan=-1)
        shown = footage.is_unmasked(t, start) & footage.is_unmasked(s, end)
        before = remap_image(footage.get_colors(s), end)
        return estimate_gain(before[shown], remap_image(footage.get_colors(t), start)[shown])

    def _step(self, t: int, s: int, xy: np.ndarray) -> np.ndarray | None:
        """Move positions (R, C, 2) in or around frame `t` to frame `s`, if a plane joins them."""
        if (plane := self.find_plane(t, s)) is None:
            return None
        size = self.footage.size
        outside = length(xy - xy.clip(0, np.array(size[::-1], np.float32)))
        fade = np.exp(outside / (-REACH_FRACTION * min(size)))
        deviation = remap_image(self._get_deviation(t, s), xy / FLOW_SPACING_CELLS)
        return cv2.perspectiveTransform(xy, plane) + deviation * cv2.merge([fade, fade])

    def _measure_deviation(self, t: int, s: int) -> np.ndarray:
        """Return the flow minus the plane's on a coarse grid, interpolated where it is unknown."""
        grid = pixel_centers(self.footage.size, FLOW_SPACING_CELLS)
        end = self._tracks.move(t, s, grid.reshape(-1, 2)).reshape(grid.shape)
        deviation = end - cv2.perspectiveTransform(grid, self.get_plane(t, s))
        deviation = spread(np.nan_to_num(deviation), np.isfinite(end[..., 0]))
        return deviation * (1 - np.exp(-((length(deviation) / FLOW_NOISE_CELLS) ** 2)))[..., None]


def _choose_sources(t: int, shown: dict[int, np.ndarray], wanted: np.ndarray) -> list[int]:
    """Take sources that show cells (R, C) until each side of frame `t` shows the wanted ones."""
    lacking = {side: NUM_VIEWS * wanted.astype(np.int8) for side in (False, True)}
    chosen = []
    for s, cells in shown.items():
        useful = cells & (lacking[s > t] > 0)
        is_last = not any((later - s) * (s - t) > 0 for later in shown)
        unseen = useful & (lacking[False] + lacking[True] == 2 * NUM_VIEWS)
        if useful.sum() > MIN_USEFUL_FRACTION * wanted.sum() or (is_last and unseen.any()):
            chosen.append(s)
            lacking[s > t] -= useful
    return chosen
