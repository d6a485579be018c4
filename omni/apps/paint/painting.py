"""Propagate paint from painted frames to the other frames of a video.

Paint is stored as premultiplied RGBA, warped to each frame, and composited over it.
"""

from collections.abc import Iterable, Iterator, Mapping, Sequence
from itertools import chain
from typing import NamedTuple

import numpy as np

from omni.apps.paint.mesh import blur
from omni.apps.paint.options import check_shutter
from omni.apps.paint.painted_frames import PaintLayer, extract_paint_layers
from omni.apps.paint.shutter import choose_shutter
from omni.apps.paint.surface_warp import MIN_BLUR_PX, SurfaceWarp, SurfaceWarper
from omni.apps.paint.surfaces import MAX_TRACKS, track_surfaces
from omni.apps.shared.camera.motion_models import fit_transform
from omni.apps.shared.messages import warn_about_frames
from omni.errors import OmniError
from omni.geometry.coords import inside, length, locate_pixels, remap_image, transform_points
from omni.geometry.labels import find_bounding_box, resize_nearest
from omni.io.images.levels import saturate_cast
from omni.pipeline import Run
from omni.runtime.arguments import validate_arguments
from omni.runtime.threads import map_in_order

__all__ = ["Painter", "composite_over", "paint_frames"]

ILLUMINATION_SIGMAS_PER_HEIGHT = 24
"""Frame height divided by the Gaussian sigma with which illumination is estimated."""

REPORTED_FLOW_FRACTION = 0.25
"""Fraction of the visible paint that has to follow flow for a frame to be reported."""

MAX_DOUBT = 2 / 3
"""Probability that its surface is hidden or elsewhere, above which visible paint is doubtful."""

REPORTED_DOUBT_FRACTION = 0.5
"""Fraction of the visible paint that has to be doubtful for a frame to be reported."""

MIN_GAIN = 0.25
"""Lower bound of the brightness factor applied to paint."""

MAX_GAIN = 4.0
"""Upper bound of the brightness factor applied to paint."""


@validate_arguments
def paint_frames(
    run: Run,
    images: Mapping[int, np.ndarray],
    *,
    keep_light: bool = False,
    layer: bool = False,
    rigid: bool = False,
    shutter: float | None = None,
) -> Iterator[np.ndarray]:
    """Propagate paint from one or more frames to the whole video.

    Paint from several frames is blended by temporal distance and visibility. Logs warnings with
    the frames in which optical flow had to replace the field, and those with unreliable tracks.

    Args:
        run: Run of the video, with or without a fit.
        images: Paint by frame index: (H, W, 4) layers with straight alpha, or edited (H, W, 3)
            copies of the frames, whose changed pixels are the paint; uint8, uint16 or float32.
        keep_light: Whether to apply brightness changes of the surface to the paint.
        layer: Whether to return only the paint instead of compositing it over the video.
        rigid: Whether to move each connected patch of paint by one homography, as on a sign.
        shutter: Shutter angle of the motion blur, from 0 to 360 degrees. By default, it is measured
            in the video.

    Returns:
        An iterator over (H, W, 3) frames in the video's native dtype or, with `layer`, over
        premultiplied (H, W, 4) float32 layers.

    Raises:
        OmniError: A frame does not exist, an image is invalid, nothing is painted, or the video
            cannot be read.

    Examples:
        >>> edited = next(iter(run.video)).copy()  # doctest: +SKIP
        >>> edited[100:150, 200:260] = 255, 0, 0  # doctest: +SKIP
        >>> frames = list(paint_frames(run, {0: edited}))  # doctest: +SKIP
    """
    check_shutter(shutter)
    for frame, image in images.items():
        if not np.isfinite(image).all():
            raise OmniError(f"images[{frame}] contains NaN or infinity: replace them")
    layers = extract_paint_layers(images, run.video)
    painter = Painter(run, layers, rigid, shutter=choose_shutter(run, shutter))
    return painter.render_video(keep_light, layer)


class _Warped(NamedTuple):
    """Paint (H, W, 4), the coverage (H, W, 1) of its surfaces, and its areas in pixels."""

    layer: np.ndarray
    coverage: np.ndarray
    area: float
    doubtful_area: float


class Painter:
    """Paint that is attached to the surfaces under it. Creating a painter tracks them.

    With `rigid`, each connected patch of paint moves by one homography. `max_tracks` roughly limits
    the number of tracks under the paint of a painted frame. The paint is blurred over `shutter`,
    the exposure time in frames.
    """

    def __init__(
        self,
        run: Run,
        layers: Sequence[PaintLayer],
        rigid: bool = False,
        max_tracks: int = MAX_TRACKS,
        shutter: float = 0.0,
    ):
        self._shutter = shutter
        self._layers = {key.frame: key for key in layers}
        self._run = run
        self._store = run.store
        self._warper = SurfaceWarper(run)
        self._surfaces = {
            t: list(track_surfaces(run, t, key.layer[..., 3] > 0, rigid, max_tracks))
            for t, key in self._layers.items()
        }

    def render_video(self, keep_light: bool = False, layer: bool = False) -> Iterator[np.ndarray]:
        """Render all frames of the run's video, in parallel and in order; see `paint_frames`."""
        video = self._run.video

        def render_frame(item: tuple[int, np.ndarray]) -> tuple[np.ndarray, float]:
            t, frame = item
            warped, doubtful_fraction = self._render(t, frame, keep_light)
            return warped if layer else composite_over(warped, frame), doubtful_fraction

        problem = "optical flow moves the parts of the paint that the field explains badly"
        warn_about_frames(problem, video.timeline, self.find_flow_frames())
        return self._report_doubt(map_in_order(render_frame, enumerate(video.native_frames())))

    def _report_doubt(self, results: Iterable[tuple[np.ndarray, float]]) -> Iterator[np.ndarray]:
        """Pass on all frames, then warn of those with a large fraction of doubtful paint."""
        doubtful = {}
        for t, (image, fraction) in enumerate(results):
            if fraction > REPORTED_DOUBT_FRACTION:
                doubtful[t] = fraction
            yield image
        problem = (
            "the surface under the paint is tracked unreliably, so the paint may slide or distort, "
            "unless you paint another frame or pin a track"
        )
        warn_about_frames(problem, self._store.timeline, doubtful)

    def find_corner_pins(self) -> Iterator[tuple[np.ndarray, np.ndarray, np.ndarray]]:
        """Yield the box of each patch of rigid paint and its motion, for `write_corner_pins`."""
        store = self._store
        region = store.region
        pins = self._run.control_points()
        for surface in chain.from_iterable(self._surfaces.values()):
            own = region.paste(resize_nearest(surface.mask, region.extent)) > 0
            rows, columns = find_bounding_box(own & (self._layers[surface.frame].layer[..., 3] > 0))
            x, y = (columns.start, columns.stop), (rows.start, rows.stop)
            corners = np.array([(x[0], y[1]), (x[1], y[1]), (x[1], y[0]), (x[0], y[0])], float)
            frames = np.flatnonzero(store.shots == store.shots[surface.frame])
            nodes = surface.nodes[surface.active]
            ones = np.ones(len(nodes))
            moved = []
            for t in frames.tolist():
                xy, _ = pins.correct(surface.frame, t, nodes, surface.xy[t][surface.active])
                start, end = region.to_original(nodes), region.to_original(xy)
                plane = fit_transform(start, end, ones, ones, "perspective", np.eye(3))
                moved.append(transform_points(plane, corners))
            yield corners, np.stack(moved, 1), frames

    def find_flow_frames(self) -> dict[int, float]:
        """Return the fraction of the visible paint that falls back to flow, by frame index.

        Only frames with a large fraction are included, and none if there is no field.
        """
        if not self._run.fitted:
            return {}
        shots = self._store.shots
        by_flow, total = np.zeros((2, len(shots)))
        for surface in chain.from_iterable(self._surfaces.values()):
            visible = (surface.visibility > 0.5) & inside(surface.xy, self._store.size)
            visible &= surface.active & (shots == shots[surface.frame])[:, None, None]
            # A static surface needs neither the field nor the flow.
            nodes = locate_pixels(surface.nodes, self._store.size)
            is_static = self._store.read_static_surfaces(surface.frame)[nodes] > 0
            by_flow += (visible & ~surface.by_field & ~is_static).sum((1, 2))
            total += visible.sum((1, 2))
        frames = np.flatnonzero(by_flow > REPORTED_FLOW_FRACTION * total).tolist()
        return {t: by_flow[t] / total[t] for t in frames if t not in self._layers}

    def render(self, t: int, background: np.ndarray, keep_light: bool = False) -> np.ndarray:
        """Warp the paint to a frame, blending painted frames by visibility and temporal distance.

        Returns (H, W, 4) float32 premultiplied RGBA for the unpainted (H, W, 3) `background` of
        frame `t`, which gets only its own paint if it has any. See `paint_frames` for `keep_light`.
        """
        return self._render(t, background, keep_light)[0]

    def _render(self, t: int, background: np.ndarray, keep_light: bool) -> tuple[np.ndarray, float]:
        """Do `render`, and also return the fraction of the paint whose tracks are doubtful."""
        if t in self._layers:
            own = list(self._warp_surfaces(t, t)) if self._shutter else []
            speed = max((length(warp.velocity).max() for warp in own), default=0)
            if self._shutter * speed < MIN_BLUR_PX:
                return self._layers[t].layer, 0.0
            return self._warp_layer(t, own, background, False).layer, 0.0
        if len(self._layers) == 1:
            (frame,) = self._layers
            warped = self._warp_layer(frame, self._warp_surfaces(frame, t), background, keep_light)
            return warped.layer, warped.doubtful_area / max(warped.area, 1)
        total = np.zeros((*background.shape[:2], 4), np.float32)
        weight, max_coverage = np.zeros((2, *background.shape[:2], 1), np.float32)
        areas = np.zeros(2)
        for frame in self._layers:
            warps = self._warp_surfaces(frame, t)
            layer, coverage, *own_areas = self._warp_layer(frame, warps, background, keep_light)
            layer_weight = coverage / (1 + abs(t - frame))
            total += layer_weight * layer
            weight += layer_weight * coverage
            np.maximum(max_coverage, coverage, out=max_coverage)
            areas += np.array(own_areas) / (1 + abs(t - frame))
        return total * (max_coverage / np.maximum(weight, 1e-12)), areas[1] / max(areas[0], 1)

    def _warp_surfaces(self, frame: int, t: int) -> Iterator[SurfaceWarp]:
        """Yield the warps of the surfaces of a painted frame that frame `t` shows."""
        return filter(None, (self._warper.warp(surface, t) for surface in self._surfaces[frame]))

    def _warp_layer(
        self, frame: int, warps: Iterable[SurfaceWarp], background: np.ndarray, keep_light: bool
    ) -> _Warped:
        """Apply the warps of its surfaces to the paint of one painted frame."""
        key = self._layers[frame]
        size = background.shape[:2]
        total = np.zeros((*size, 4), np.float32)
        coverage = np.zeros((*size, 1), np.float32)
        area = doubtful_area = 0.0
        for warp in warps:
            layer = remap_image(key.layer, warp.xy) * warp.coverage[..., None]
            if keep_light:
                layer[..., :3] *= _measure_illumination(warp, key.plate, background)[..., None]
            area += float(layer[..., 3].sum())
            doubtful_area += float(layer[warp.doubt > MAX_DOUBT, 3].sum())
            layer, covered, box = warp.expose(layer, self._shutter, size)
            # Unlike compositing, adding leaves no seam between adjacent surfaces.
            layer += total[box]
            total[box] = layer / np.maximum(layer[..., 3:], 1)
            coverage[box] = np.minimum(coverage[box] + covered[..., None], 1)
        return _Warped(total, coverage, area, doubtful_area)


def _measure_illumination(
    warp: SurfaceWarp, plate: np.ndarray, background: np.ndarray
) -> np.ndarray:
    """Return the brightness of a frame relative to the painted frame `plate`, in the warp's box."""
    sigma = len(background) / ILLUMINATION_SIGMAS_PER_HEIGHT

    def estimate_illumination(image: np.ndarray) -> np.ndarray:
        values = image.astype(np.float32).mean(-1) * warp.coverage
        return blur(values, sigma) + 1e-3 * values.max()

    before = estimate_illumination(remap_image(plate, warp.xy))
    after = estimate_illumination(background[warp.box])
    return np.clip(after / np.maximum(before, 1e-6), MIN_GAIN, MAX_GAIN)


def composite_over(layer: np.ndarray, background: np.ndarray) -> np.ndarray:
    """Composite a premultiplied (H, W, 4) layer over an (H, W, 3) frame, keeping its dtype."""
    alpha = layer[..., 3:]
    mixed = layer[..., :3] + background.astype(np.float32) * (1 - alpha)
    return np.where(alpha > 1e-3, saturate_cast(mixed, background.dtype), background)
