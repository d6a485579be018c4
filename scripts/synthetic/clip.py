"""Seeded synthetic clips with exact dense tracks, visibility and flow.

    clip = make_clip("demo", frames=32, size=(192, 256), seed=0)
    tracks, visible = clip.track(np.array([[0, 96.5, 128.5]]))

A scene consists of a camera and analytic surfaces. Ray casting finds the material point at a pixel,
which can then be projected at any time. A second ray through the projected point determines its
visibility, so the ground truth is not limited by the pixel grid.
"""

import io
import json
from dataclasses import dataclass, replace
from functools import cached_property
from pathlib import Path

import numpy as np

from omni.errors import OmniError
from omni.geometry.coords import grid_queries, inside, pixel_centers
from omni.runtime.files import write_atomic
from scripts.synthetic.scene import Scene
from scripts.synthetic.scenes import SCENES
from scripts.synthetic.surfaces import Cone, Sheet, Surface, dot

__all__ = ["SCENES", "SyntheticClip", "make_clip", "render"]

DEPTH_RTOL = 1e-5
"""Relative tolerance of the depth test, for rounding errors."""
SAMPLE_OFFSETS_PX = np.array([[-3, -1], [1, -3], [3, 1], [-1, 3]]) / 8
"""Offsets of the antialiasing samples of a pixel, on a rotated grid."""
BLUR_SAMPLE_FACTOR = 2
"""Factor by which motion blur increases the number of samples per pixel."""
LIGHT_DIRECTION = np.array([-0.45, -0.7, -0.55]) / np.linalg.norm([-0.45, -0.7, -0.55])
"""Unit vector toward the light, which is above, to the left of and behind the camera."""
AMBIENT_BRIGHTNESS = 0.45
"""Brightness of surfaces that receive no direct light."""
SHININESS = 60
"""Exponent of the highlights."""


@dataclass(frozen=True)
class Hits:
    """Nearest intersections of N rays with a scene.

    Attributes:
        depth: (N,) camera depth, or infinity if the ray hits nothing.
        index: (N,) surface index, or -1 if the ray hits nothing.
        material: (N, 3) material coordinates on that surface.
    """

    depth: np.ndarray
    index: np.ndarray
    material: np.ndarray


@dataclass(frozen=True)
class SyntheticClip:
    """A rendered scene and its exact geometry at every time.

    Attributes:
        name: Name of the scene.
        seed: Random seed of the scene.
        scene: Camera and surfaces.
        video: (T, H, W, 3) uint8 RGB.
    """

    name: str
    seed: int
    scene: Scene
    video: np.ndarray

    @property
    def size(self) -> tuple[int, int]:
        """Frame size (H, W)."""
        return self.video.shape[1:3]

    def track(self, query_points: np.ndarray) -> tuple[np.ndarray, np.ndarray]:
        """Compute the ground-truth tracks of the surface points at the queries.

        Args:
            query_points: (N, 3) t, y, x in frames and pixels. Times may be fractional.

        Returns:
            Positions (N, T, 2) in pixels, which are NaN behind the camera, and a mask (N, T) of the
                points that are inside the frame and not occluded.
        """
        query_points = np.asarray(query_points, np.float64)
        tracks = np.full((len(query_points), len(self.video), 2), np.nan)
        visible = np.zeros(tracks.shape[:2], bool)
        for t in np.unique(query_points[:, 0]):
            rows = np.flatnonzero(query_points[:, 0] == t)
            hits = _cast_rays(self.scene, query_points[rows, :0:-1], t * self.scene.speed)
            for column, time in enumerate(self._times):
                tracks[rows, column], visible[rows, column] = _project_hits(self.scene, hits, time)
        return tracks, visible

    @property
    def _times(self) -> list[float]:
        """Time of each frame in the scene."""
        return [t * self.scene.speed for t in range(len(self.video))]

    @cached_property
    def _hits(self) -> list[Hits]:
        """Ray intersections at all pixel centers of each frame."""
        return [_cast_rays(self.scene, self._centers, t) for t in self._times]

    def warp(self, target: int, source: int) -> tuple[np.ndarray, np.ndarray]:
        """Locate every pixel center of frame `target` in frame `source`.

        Returns:
            Positions (H, W, 2) in pixels, which are NaN behind the camera, and visibility (H, W).
        """
        xy, visible = _project_hits(self.scene, self._hits[target], self._times[source])
        return xy.reshape(*self.size, 2), visible.reshape(self.size)

    def without(self, label: int) -> SyntheticClip:
        """Render the clip again without the object that has this segmentation label."""
        labeled = zip(self.scene.object_labels, self.scene.objects, strict=True)
        objects = tuple(surface for other, surface in labeled if other != label)
        labels = tuple(other for other in self.scene.labels if other != label)
        scene = replace(self.scene, objects=objects, labels=labels)
        return render(scene, len(self.video), self.name, self.seed)

    @cached_property
    def _flow(self) -> tuple[np.ndarray, np.ndarray]:
        warps = [self.warp(t, t + 1) for t in range(len(self.video) - 1)]
        flow = np.stack([xy - pixel_centers(self.size) for xy, _ in warps]).astype(np.float32)
        return flow, np.stack([visible for _, visible in warps])

    @property
    def _centers(self) -> np.ndarray:
        return pixel_centers(self.size).reshape(-1, 2).astype(np.float64)

    @cached_property
    def segmentation(self) -> np.ndarray:
        """Object labels (T, H, W) at the pixel centers, starting at 1; the background is 0."""
        first = len(self.scene.background) - 1
        numbers = [np.maximum(hits.index - first, 0).reshape(self.size) for hits in self._hits]
        labels = np.array([0, *self.scene.object_labels], np.uint8)
        return labels[np.stack(numbers)]

    @property
    def flow_fwd(self) -> np.ndarray:
        """Optical flow (T - 1, H, W, 2) from each frame to the next, in pixels."""
        return self._flow[0]

    @property
    def flow_valid(self) -> np.ndarray:
        """Mask (T - 1, H, W) of the pixels that are still visible in the next frame."""
        return self._flow[1]

    def queries(self, count: int) -> np.ndarray:
        """Sample queries (count, 3) as (t, y, x) at pixel centers, at least half on objects."""
        rng = np.random.default_rng((self.seed, 1))
        on_object = np.argwhere(self.segmentation > 0)
        anywhere = np.argwhere(self.segmentation >= 0)
        parts = [on_object[rng.integers(len(on_object), size=count // 2)]]
        parts.append(anywhere[rng.integers(len(anywhere), size=count - count // 2)])
        return np.concatenate(parts).astype(np.float32) + np.array([0, 0.5, 0.5], np.float32)

    def save_clip(self, path: Path | str, points: int = 256) -> None:
        """Write video and truth as a compressed `.npz`, atomically.

        Arrays: video, query_points, tracks, visible; dense_query, dense_tracks, dense_visible
        (stride-4 grid of frame 0); segmentation, flow_fwd (float16), flow_valid, meta (JSON).

        Raises:
            OmniError: The file cannot be written.
        """
        queries, dense = self.queries(points), grid_queries(self.size, 0, 4)
        tracks, visible = self.track(queries)
        dense_tracks, dense_visible = self.track(dense)
        meta = {"name": self.name, "seed": self.seed, "flow": "xy(t+1) - xy(t), pixels"}
        buffer = io.BytesIO()
        np.savez_compressed(
            buffer,
            video=self.video,
            query_points=queries,
            tracks=tracks.astype(np.float32),
            visible=visible,
            dense_query=dense,
            dense_tracks=dense_tracks.astype(np.float32),
            dense_visible=dense_visible,
            segmentation=self.segmentation,
            flow_fwd=self.flow_fwd.astype(np.float16),
            flow_valid=self.flow_valid,
            meta=json.dumps(meta),
        )
        try:
            write_atomic(Path(path), buffer.getvalue())
        except OSError as error:
            raise OmniError(
                f"cannot write {path} ({error.strerror}): choose another path"
            ) from None


def make_clip(
    name: str,
    frames: int = 32,
    size: tuple[int, int] = (192, 256),
    seed: int = 0,
    shutter: float | None = None,
) -> SyntheticClip:
    """Render a named scene deterministically.

    Args:
        name: Key of `SCENES`.
        frames: Number of frames, at least 2.
        size: Frame size (H, W).
        seed: Random seed of the textures and the motion.
        shutter: Exposure time in frames, or None for the scene's default.

    Raises:
        OmniError: The scene is unknown, or `frames` is less than 2.

    >>> make_clip("demo", 2, (32, 48)).video.shape
    (2, 32, 48, 3)
    """
    if name not in SCENES:
        raise OmniError(f"there is no synthetic scene {name!r}: choose one of {', '.join(SCENES)}")
    if frames < 2:
        raise OmniError(f"a clip needs at least 2 frames, not {frames}")
    scene = SCENES[name](size, np.random.default_rng(seed))
    if shutter is not None:
        scene = replace(scene, shutter=shutter)
    return render(scene, frames, name, seed)


def render(scene: Scene, frames: int, name: str = "scene", seed: int = 0) -> SyntheticClip:
    """Render the first `frames` frames of a scene."""
    noise_rng = np.random.default_rng((seed, 2))
    video = np.stack([_render_frame(scene, t * scene.speed, noise_rng) for t in range(frames)])
    return SyntheticClip(name, seed, scene, video)


def _cast_rays(scene: Scene, xy: np.ndarray, t: float) -> Hits:
    """Find the nearest intersections of the rays through pixels (N, 2) at time t."""
    origin, directions = scene.camera.rays(xy, t)
    depth, index = np.full(len(xy), np.inf), np.full(len(xy), -1)
    material = np.zeros((len(xy), 3))
    squared_norm = dot(directions, directions)
    for surface_index, surface in enumerate(scene.surfaces):
        candidates = _cull_rays(surface, origin, directions, squared_norm, t)
        hit_depth, hit_material = surface.intersect(origin, directions[candidates], t)
        closer = hit_depth < depth[candidates]
        rows = candidates[closer]
        depth[rows], index[rows], material[rows] = (
            hit_depth[closer],
            surface_index,
            hit_material[closer],
        )
    return Hits(depth, index, material)


def _cull_rays(
    surface: Surface, origin: np.ndarray, directions: np.ndarray, squared_norm: np.ndarray, t: float
) -> np.ndarray:
    """Return the indices of the rays that intersect the bounding sphere of a surface."""
    if not np.isfinite(surface.radius):
        return np.arange(len(directions))
    offset = surface.position(t) - origin
    scaled_distance = (offset @ offset) * squared_norm - (directions @ offset) ** 2
    return np.flatnonzero(scaled_distance <= surface.radius**2 * squared_norm)


def _project_hits(scene: Scene, hits: Hits, t: float) -> tuple[np.ndarray, np.ndarray]:
    """Project the material points of N hits at time t to positions (N, 2) and visibility (N,)."""
    xy, depth = np.full((len(hits.index), 2), np.nan), np.full(len(hits.index), np.nan)
    for surface_index, surface in enumerate(scene.surfaces):
        rows = np.flatnonzero(hits.index == surface_index)
        points = surface.to_world(hits.material[rows], t)
        xy[rows], depth[rows] = scene.camera.project(points, t)
    visible = inside(xy, scene.camera.size)
    in_frame = np.flatnonzero(visible)
    nearest_depth = _cast_rays(scene, xy[in_frame], t).depth
    visible[in_frame] = depth[in_frame] <= nearest_depth * (1 + DEPTH_RTOL)
    return xy, visible


def _render_frame(scene: Scene, t: float, noise_rng: np.random.Generator) -> np.ndarray:
    """Render a uint8 frame (H, W, 3) with antialiasing, motion blur and sensor noise."""
    centers = pixel_centers(scene.camera.size).reshape(-1, 2).astype(np.float64)
    offsets = np.tile(SAMPLE_OFFSETS_PX, (BLUR_SAMPLE_FACTOR if scene.shutter else 1, 1))
    times = t + scene.shutter * ((np.arange(len(offsets)) + 0.5) / len(offsets) - 0.5)
    image = np.zeros((len(centers), 3))
    for offset, time in zip(offsets, times, strict=True):
        image += _shade_hits(scene, _cast_rays(scene, centers + offset, time), time)
    image *= 255 / len(offsets) * scene.gain(t)
    if scene.noise:
        image += noise_rng.normal(0, scene.noise, image.shape)
    if scene.fixed_noise:
        image += np.random.default_rng(0).normal(0, scene.fixed_noise, (len(image), 1))
    return image.clip(0, 255).round().astype(np.uint8).reshape(*scene.camera.size, 3)


def _shade_hits(scene: Scene, hits: Hits, t: float) -> np.ndarray:
    """Compute the colors (N, 3) of ray hits. Rays that hit nothing are black."""
    colors = np.zeros((len(hits.index), 3))
    # Evaluate the positions once, because joint chains are slow and all shadows need them.
    solids = [(solid, solid.position(t)) for solid in scene.objects if not isinstance(solid, Sheet)]
    for surface_index, surface in enumerate(scene.surfaces):
        rows = np.flatnonzero(hits.index == surface_index)
        if len(rows) == 0:
            continue
        material = hits.material[rows]
        footprint = surface.repeats * hits.depth[rows] / scene.camera.focal_length_px(t)
        color = surface.texture.sample(surface.texture_coordinates(material), footprint)
        light: float | np.ndarray = 1.0
        if scene.shading:
            light = 1 - scene.shading * (1 - _compute_lighting(scene, solids, surface, material, t))
        colors[rows] = color * np.reshape(light, (-1, 1))
        if scene.gloss:
            colors[rows] += scene.gloss * _compute_highlights(scene, surface, material, t)[:, None]
    return colors


def _compute_highlights(
    scene: Scene, surface: Surface, material: np.ndarray, t: float
) -> np.ndarray:
    """Compute the Blinn-Phong term (N,) of material points, from 0 to 1."""
    view = scene.camera.position(t) - surface.to_world(material, t)
    halfway = view / np.sqrt(dot(view, view))[:, None] + LIGHT_DIRECTION
    cosine = dot(halfway, surface.normal(material, t)) / np.sqrt(dot(halfway, halfway))
    return np.abs(cosine) ** SHININESS


def _compute_lighting(
    scene: Scene,
    solids: list[tuple[Surface, np.ndarray]],
    surface: Surface,
    material: np.ndarray,
    t: float,
) -> np.ndarray:
    """Compute the diffuse brightness (N,) of material points, with shadows.

    The default light gives every solid a soft, circular shadow.
    """
    points, normals = surface.to_world(material, t), surface.normal(material, t)
    facing = dot(normals, scene.camera.position(t) - points)
    if scene.lamps:
        front_normals = np.sign(facing)[:, None] * normals
        casters = [solid for solid, _ in solids if isinstance(solid, Cone) and solid is not surface]
        # Only cones cast shadows, which would otherwise fall through a table onto the floor.
        if any(surface is other for other in scene.background):
            casters = []
        direct = sum(lamp.illuminate(points, front_normals, casters, t) for lamp in scene.lamps)
        return AMBIENT_BRIGHTNESS + direct

    diffuse = np.maximum(np.sign(facing) * (normals @ LIGHT_DIRECTION), 0)
    shadow = np.ones(len(points))
    for other, position in solids:
        if other is surface:
            continue
        offset = position - points
        along_light = offset @ LIGHT_DIRECTION
        distance = np.sqrt(np.maximum(dot(offset, offset) - along_light**2, 0)) / other.radius
        shadow *= 1 - 0.55 * np.clip((1.15 - distance) / 0.6, 0, 1) * np.clip(along_light, 0, 1)
    return AMBIENT_BRIGHTNESS + (1.15 - AMBIENT_BRIGHTNESS) * diffuse * shadow
