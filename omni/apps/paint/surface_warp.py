"""Map the pixels of a frame to a painted surface, and decide where the surface is visible.

The visibility of the tracks is coarse. The field's density, the object masks and the colors of the
frame locate the edges of occluders.

Shapes: h x w processing pixels of the box around the surface, N pixels, P probe frames.
"""

from dataclasses import dataclass

import cv2
import numpy as np
import torch
from scipy.ndimage import grey_closing

from omni.apps.paint.mesh import blur
from omni.apps.paint.surfaces import Surface
from omni.apps.shared.regions import spread
from omni.geometry.coords import inside, length, pixel_centers, remap_image, tolerance_scale
from omni.geometry.guided_filter import make_guided_filter
from omni.geometry.rasterization import rasterize_mesh
from omni.pipeline import Run
from omni.runtime.threads import chunk_slices

__all__ = ["MIN_BLUR_PX", "SurfaceWarp", "SurfaceWarper"]

FIELD_WEIGHT = 0.5
"""Share of the field's transmittance in the visibility, where it renders the frame exactly."""

COLOR_WEIGHT = 0.3
"""Visibility that a pixel gains if it has the color of the painted frame, and loses otherwise."""

EDGE_RADIUS_PX = 4.0
"""Distance by which color may move the edge of an occluder, at a 256 px short side. Far from any
edge, a change of color is more likely a shadow or a reflection."""

COLOR_SIGMA_GRAY_LEVELS = 12.0
"""Color difference within which a pixel matches the painted frame."""

OBJECT_BIAS = 0.35
"""Visibility that paint gains on its object's mask, so that uncertain tracks leave no holes."""

MAX_OBJECT_GAIN = 3.0
"""Limit on that gain as a factor, so that paint on the far side does not shine through."""

MAX_HOLE_PX = 15
"""Width up to which lost tracks on that mask count as visible, at a 256 px short side."""

SAME_MOTION_PX = 4.0
"""Distance within which a sample of a ray moves like the mesh, at a 256 px short side."""

PROBE_GAP_FRAMES = 6
"""Number of frames over which the motions of the samples and the mesh are compared."""

EDGE_SIGMA_PX = 1.5
"""Gaussian sigma of the guided filter that smooths the visibility, at a 256 px short side."""

EDGE_CONTRAST_GRAY_LEVELS = 10.0
"""Contrast above which that filter preserves an edge of the frame."""

EDGE_SOFTNESS = 0.3
"""Range of visibility over which the paint fades out."""

NUM_COMPARED_SAMPLES = 2
"""Number of samples of a ray, by rendering weight, whose motion is compared with the mesh."""

RAYS_PER_BATCH = 2**14
"""Number of rays that are cast at once, which bounds the memory."""

MIN_BLUR_PX = 1.0
"""Length below which motion blur is invisible."""

MAX_BLUR_FRACTION = 0.2
"""Limit on its length, per short side of the frame. Only a lost surface moves faster."""

MAX_BLUR_SAMPLES = 48
"""Limit on the number of instants that it averages."""

_Box = tuple[slice, slice]


@dataclass(frozen=True)
class SurfaceWarp:
    """Mapping from the pixels around a surface in a target frame to its painted frame.

    Attributes:
        xy: (H, W, 2) float32 positions (x, y) in the painted frame, in original pixels.
        coverage: (H, W) float32 fraction of each pixel that shows the surface.
        occlusion: (H, W) float32 fraction of each pixel in which something hides the surface.
        velocity: (H, W, 2) float32 motion of the surface in original pixels per frame.
        doubt: (H, W) float32 probability that the surface is not really seen there.
        box: Rows and columns of the target frame that the arrays cover, in original pixels.
    """

    xy: np.ndarray
    coverage: np.ndarray
    occlusion: np.ndarray
    velocity: np.ndarray
    doubt: np.ndarray
    box: _Box

    def expose(
        self, layer: np.ndarray, shutter: float, size: tuple[int, int]
    ) -> tuple[np.ndarray, np.ndarray, _Box]:
        """Average paint over `shutter` frames, without smearing it over what stands in front.

        `layer` is the premultiplied RGBA that this warp produced, in a frame of `size` (H, W).
        Returns the blurred layer, the coverage of the surface, and the larger box that they need.
        """
        travel = shutter * self.velocity
        limit = MAX_BLUR_FRACTION * min(size)
        travel *= (limit / np.maximum(length(travel), limit))[..., None]
        if (longest := float(length(travel)[self.coverage > 0].max(initial=0))) < MIN_BLUR_PX:
            return layer, self.coverage, self.box
        margin = int(np.ceil(longest / 2))
        padding = [
            (min(margin, span.start), min(margin, side - span.stop))
            for span, side in zip(self.box, size, strict=True)
        ]
        rows, columns = (
            slice(span.start - before, span.stop + after)
            for span, (before, after) in zip(self.box, padding, strict=True)
        )

        def pad(values: np.ndarray) -> np.ndarray:
            return cv2.copyMakeBorder(values, *padding[0], *padding[1], cv2.BORDER_CONSTANT)

        travel = spread(pad(travel), pad(self.coverage))
        pixels = pixel_centers(travel.shape[:2])
        count = min(MAX_BLUR_SAMPLES, 2 * margin + 1)
        instants = ((np.arange(count) + 0.5) / count - 0.5).tolist()

        def average(values: np.ndarray) -> np.ndarray:
            total = np.zeros_like(values)
            for instant in instants:
                total += remap_image(values, pixels + instant * travel)
            return total / count

        unhidden = 1 - pad(self.occlusion)
        coverage, exposed = cv2.split(average(cv2.merge([pad(self.coverage), unhidden])))
        weight = unhidden / np.maximum(exposed, 1e-3)
        blurred = average(pad(layer)) * weight[..., None]
        return blurred, np.minimum(coverage * weight, 1), (rows, columns)


class SurfaceWarper:
    """Renderer of the warps of a run's tracked surfaces, with manual corrections applied."""

    def __init__(self, run: Run):
        store = run.store
        self._store = store
        self._field = run.optional_field
        self._pins = run.control_points()
        self._blank = run.scene.blank_frames
        self._overlay = run.scene.overlay
        self._scale = tolerance_scale(store.size)

    def warp(self, surface: Surface, t: int) -> SurfaceWarp | None:
        """Map frame `t` to the painted frame of a surface; return None if it is out of view."""
        store = self._store
        nodes = surface.nodes
        if store.shots[t] != store.shots[surface.frame] or self._blank[t]:
            return None
        tracked = surface.xy[t].reshape(-1, 2)
        xy, pinned = self._pins.correct(surface.frame, t, nodes.reshape(-1, 2), tracked)
        xy = xy.reshape(nodes.shape)
        pinned = pinned.reshape(nodes.shape[:2]).clip(0)
        active = xy[surface.active]
        corners = np.clip([np.floor(active.min(0)), np.ceil(active.max(0))], 0, store.size[::-1])
        (left, top), (right, bottom) = corners.astype(int)
        if left == right or top == bottom:
            return None
        box = np.s_[top:bottom, left:right]
        probes = self._choose_probes(t)
        cues = surface.visibility[t], surface.support[t], surface.by_field[t], pinned
        doubt = (1 - pinned) * (1 if surface.jumps[t] else 1 - surface.confidence[t])
        passed_on = self._measure_velocity(surface, t), doubt
        values, covered = rasterize_mesh(
            xy - corners[0].astype(np.float32),
            np.dstack([nodes - xy, *cues, *passed_on, *surface.xy[probes]]),
            np.where(surface.active, surface.support[t] + 2 * pinned, np.nan),
            (bottom - top, right - left),
        )
        if not covered.any():
            return None
        pixels = pixel_centers(store.size)[box]
        motion = values[..., :2]
        visibility, support, by_field, pinned = np.moveaxis(values[..., 2:6].clip(0, 1), -1, 0)
        visibility = self._compare_colors(surface, t, box, pixels + motion, visibility)
        on_mask = self._find_own_object(surface, t, box, support, covered)
        if on_mask is not None and surface.label:
            visibility = grey_closing(visibility, (round(MAX_HOLE_PX * self._scale),) * 2)
            gained = np.minimum(visibility + OBJECT_BIAS, MAX_OBJECT_GAIN * visibility)
            visibility = gained.clip(max=1)
        if probes:
            paths = values[covered][:, 9:].reshape(-1, len(probes), 2).swapaxes(0, 1)
            transmittance, trust = self._cast_rays(surface, t, pixels[covered], probes, paths)
            share = FIELD_WEIGHT * trust * by_field[covered]
            visibility[covered] += share * (transmittance - visibility[covered])
        if on_mask is not None:
            visibility *= on_mask
        from_overlay = remap_image(self._overlay.astype(np.uint8), pixels + motion) > 0
        visibility[self._overlay[box] & ~from_overlay] = 0
        visibility = np.maximum(visibility, pinned)
        sigma = EDGE_SIGMA_PX * self._scale
        visibility = _filter_guided(visibility, store.frames[t][box], covered, sigma)
        located = np.dstack([motion, visibility, covered])
        return self._upsample(surface, located, values[..., 6:9], corners)

    def _measure_velocity(self, surface: Surface, t: int) -> np.ndarray:
        """Return the motion (R, C, 2) of the mesh per frame, from the neighbors in its shot."""
        shots = self._store.shots
        first = t - 1 if t > 0 and shots[t - 1] == shots[t] else t
        last = t + 1 if t + 1 < len(shots) and shots[t + 1] == shots[t] else t
        return (surface.xy[last] - surface.xy[first]) / max(1, last - first)

    def _upsample(
        self, surface: Surface, values: np.ndarray, extras: np.ndarray, corners: np.ndarray
    ) -> SurfaceWarp:
        """Convert the values of the box between `corners` (2, 2) to full size.

        `values` (h, w, 4) are the motion, visibility and mesh coverage, and `extras` (h, w, 3) the
        velocity and the doubt.
        """
        region = self._store.region
        start, stop = region.to_original(corners.astype(float)).round(3)
        left, top = np.floor(start).astype(int).tolist()
        right, bottom = np.ceil(stop).astype(int).tolist()
        pixels = pixel_centers((bottom - top, right - left)) + np.array([left, top], np.float32)
        pixels = region.to_processing(pixels)
        values = remap_image(values, pixels - corners[0])
        source = pixels + values[..., :2] / np.maximum(values[..., 3:], 1e-3)
        coverage = np.clip((values[..., 2] - 0.5) / EDGE_SOFTNESS + 0.5, 0, 1) * values[..., 3]
        occlusion = values[..., 3] - coverage
        extras = remap_image(extras, pixels - corners[0]) / np.maximum(values[..., 3:], 1e-3)
        coverage *= remap_image(surface.mask.astype(np.float32), source)
        coverage *= inside(source, region.size)
        velocity, doubt = extras[..., :2] / np.float32(region.scale), extras[..., 2]
        box = np.s_[top:bottom, left:right]
        return SurfaceWarp(region.to_original(source), coverage, occlusion, velocity, doubt, box)

    def _compare_colors(
        self, surface: Surface, t: int, box: _Box, source: np.ndarray, visibility: np.ndarray
    ) -> np.ndarray:
        """Adjust the visibility (h, w) by how well the pixels match their `source` positions."""
        frames = self._store.frames
        difference = cv2.absdiff(remap_image(frames[surface.frame], source), frames[t][box])
        match = 1 / (1 + (difference.mean(-1, np.float32) / COLOR_SIGMA_GRAY_LEVELS) ** 2)
        kernel = np.ones((2 * round(EDGE_RADIUS_PX * self._scale) + 1,) * 2, np.uint8)
        lowest = cv2.erode(visibility, kernel)
        highest = cv2.dilate(visibility, kernel)
        return np.clip(visibility + COLOR_WEIGHT * (2 * match - 1), lowest, highest)

    def _find_own_object(
        self, surface: Surface, t: int, box: _Box, support: np.ndarray, covered: np.ndarray
    ) -> np.ndarray | None:
        """Return the mask (h, w) of the surface's object, unless reliable tracks contradict it."""
        if self._store.objects is None:
            return None
        mask = self._store.objects[t][box] == surface.label
        contradicted = support[~mask].sum() > max(2 * support[mask].sum(), covered.sum() / 3)
        return None if contradicted else mask

    def _choose_probes(self, t: int) -> list[int]:
        """Choose a frame before and after `t` in its volume; none if the field lacks `t`."""
        if self._field is None or not self._field.covers(t):
            return []
        span = self._field.select_volume(t).frames
        probes = [max(t - PROBE_GAP_FRAMES, span[0]), min(t + PROBE_GAP_FRAMES, span[-1])]
        return [probe for probe in probes if probe != t]

    @torch.no_grad()
    def _cast_rays(
        self, surface: Surface, t: int, pixels: np.ndarray, probes: list[int], paths: np.ndarray
    ) -> np.ndarray:
        """Return the transmittance up to a surface and the reliability of the rendering, (2, N).

        A sample is part of the surface if it belongs to the same object, or if it moves from
        `pixels` (N, 2) to the positions `paths` (P, N, 2) that the mesh has in the frames `probes`.
        """
        assert self._field is not None
        field = self._field
        region = self._store.region
        parts = []
        for rows in chunk_slices(len(pixels), RAYS_PER_BATCH):
            xy = region.to_original(pixels[rows])
            rays = field.cast(xy, t)
            weight, strongest = rays.weight.topk(NUM_COMPARED_SAMPLES)
            depth = rays.depth.gather(1, strongest)
            moved = field(xy[:, None], t, np.reshape(probes, (-1, 1, 1)), depth)
            path = torch.from_numpy(paths[:, rows, None]).to(field.device)
            distance = (region.to_processing(moved) - path).norm(dim=-1)
            own = distance.amin(0) < SAME_MOTION_PX * self._scale
            if surface.label:
                own |= rays.label.gather(1, strongest) == surface.label
            transmittance = (weight * own).sum(1) / weight.sum(1)
            parts.append(torch.stack([transmittance, 1 / (1 + (rays.error / 2) ** 2)]))
        return torch.cat(parts, 1).cpu().numpy()


def _filter_guided(
    values: np.ndarray, image: np.ndarray, valid: np.ndarray, sigma: float
) -> np.ndarray:
    """Smooth the valid values (h, w) within the edges of a uint8 image (h, w, 3)."""
    weight = np.dstack([valid.astype(np.float32)] * 3)
    total = blur(weight, sigma) + 1e-9
    guide = image.astype(np.float32)

    def average(array: np.ndarray) -> np.ndarray:
        return blur(array * weight, sigma) / total

    return make_guided_filter(guide, average, EDGE_CONTRAST_GRAY_LEVELS)(values[..., None]).mean(-1)
