"""Propagate paint from key frames to the other frames of a video.

Paint is stored as premultiplied RGBA, warped to each frame, and composited over it.
"""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from itertools import chain, islice
from typing import Self

import numpy as np

from omni.editing.difference import extract_edit
from omni.editing.mesh import blur
from omni.editing.surface_warp import SurfaceWarp, SurfaceWarper
from omni.editing.surfaces import MAX_TRACKS, track_surfaces
from omni.errors import OmniError
from omni.geometry.coords import inside
from omni.io.images.levels import saturate_cast, white_level
from omni.io.video.source import VideoSource, check_size
from omni.storage.store import Store
from omni.tracking.predictor import TrackPredictor

__all__ = ["PaintLayer", "Painter", "composite_over", "extract_paint_layers"]

ILLUMINATION_SIGMAS_PER_HEIGHT = 24
"""Frame height divided by the Gaussian sigma with which illumination is estimated."""

REPORTED_FLOW_FRACTION = 0.25
"""Fraction of the visible paint that has to follow flow for a frame to be reported."""

MIN_GAIN = 0.25
"""Lower bound of the brightness factor applied to paint."""

MAX_GAIN = 4.0
"""Upper bound of the brightness factor applied to paint."""


@dataclass(frozen=True)
class PaintLayer:
    """The paint on one key frame.

    Attributes:
        frame: Index of the key frame.
        layer: (H, W, 4) float32 premultiplied RGBA. Colors use the value range of the video, and
            alpha is in [0, 1].
        plate: (H, W, 3) unpainted key frame.
    """

    frame: int
    layer: np.ndarray
    plate: np.ndarray

    @classmethod
    def from_colors(
        cls, frame: int, colors: np.ndarray, alpha: np.ndarray, background: np.ndarray
    ) -> Self:
        """Create a layer from (H, W, 3) straight colors and (H, W) alpha in [0, 1]."""
        layer = np.dstack([colors * alpha[..., None], alpha]).astype(np.float32)
        return cls(frame, layer, background)


def extract_paint_layers(images: Mapping[int, np.ndarray], video: VideoSource) -> list[PaintLayer]:
    """Convert painted images to paint layers.

    Args:
        images: Images by frame index; uint8, uint16 or float32. Each is either (H, W, 4) with
            straight alpha, or an edited (H, W, 3) copy of the frame, from which the changes are
            extracted.
        video: Source video.

    Returns:
        One layer per image, in frame order.

    Raises:
        OmniError: A frame does not exist, an image has the wrong size, or nothing is painted.
    """
    numbers, layers = video.timeline.numbers, []
    for t, image in images.items():
        if not 0 <= t < len(video):
            raise OmniError(f"invalid frame index {t}: use 0 to {len(video) - 1}")
        check_size(f"the image for frame {numbers[t]:g}", image.shape[:2], video.size)
    last = max(images, default=-1)
    for t, background in enumerate(islice(video.native_frames(), last + 1)):
        if t in images:
            image = images[t]
            colors = video.to_native(image[..., :3], background)
            if image.shape[2] == 4:
                alpha = image[..., 3].astype(np.float32) / white_level(image.dtype)
            else:
                colors, alpha = extract_edit(background, colors)
            layers.append(PaintLayer.from_colors(t, colors, alpha, background))
    if not any(paint_layer.layer[..., 3].any() for paint_layer in layers):
        frames = ", ".join(f"{numbers[t]:g}" for t in sorted(images))
        raise OmniError(
            f"nothing is painted on frame {frames}: the image is transparent or equal to the "
            "video frame; check --image and --frame"
        )
    return layers


class Painter:
    """Paint that is attached to the surfaces under it. Creating a painter tracks them.

    Args:
        predictor: Track predictor of the run.
        store: Preprocessed data of the run.
        layers: Paint of one or more key frames.
        rigid: Move each connected patch of paint by one homography.
        max_tracks: Approximate limit on the number of tracks under the paint of a key frame.
    """

    def __init__(
        self,
        predictor: TrackPredictor,
        store: Store,
        layers: Sequence[PaintLayer],
        rigid: bool = False,
        max_tracks: int = MAX_TRACKS,
    ):
        self._layers = {paint.frame: paint for paint in layers}
        self._store, self._warper = store, SurfaceWarper(predictor, store)
        self._has_field = predictor.field is not None
        self._surfaces = {
            t: list(track_surfaces(predictor, store, t, paint.layer[..., 3] > 0, rigid, max_tracks))
            for t, paint in self._layers.items()
        }

    def find_flow_frames(self) -> dict[int, float]:
        """Return the fraction of the visible paint that falls back to flow, by frame index.

        Only frames with a large fraction are included, and none if there is no field.
        """
        if not self._has_field:
            return {}
        shots = self._store.shots
        by_flow, total = np.zeros((2, len(shots)))
        for surface in chain.from_iterable(self._surfaces.values()):
            visible = (surface.visibility > 0.5) & inside(surface.xy, self._store.size)
            visible &= surface.active & (shots == shots[surface.frame])[:, None, None]
            by_flow += (visible & ~surface.by_field).sum((1, 2))
            total += visible.sum((1, 2))
        frames = np.flatnonzero(by_flow > REPORTED_FLOW_FRACTION * total).tolist()
        return {t: by_flow[t] / total[t] for t in frames if t not in self._layers}

    def render(self, t: int, background: np.ndarray, keep_light: bool = False) -> np.ndarray:
        """Warp the paint to a frame, blending key frames by visibility and temporal distance.

        A key frame gets only its own paint.

        Args:
            t: Index of the target frame.
            background: (H, W, 3) unpainted target frame.
            keep_light: Apply the brightness changes of the underlying surface to the paint.

        Returns:
            (H, W, 4) float32 premultiplied RGBA.
        """
        if t in self._layers:
            return self._layers[t].layer
        if len(self._layers) == 1:
            return self._warp_layer(next(iter(self._layers)), t, background, keep_light)[0]
        total = np.zeros((*background.shape[:2], 4), np.float32)
        weight, max_coverage = np.zeros((2, *background.shape[:2], 1), np.float32)
        for frame in self._layers:
            layer, coverage = self._warp_layer(frame, t, background, keep_light)
            layer_weight = coverage / (1 + abs(t - frame))
            total += layer_weight * layer
            weight += layer_weight * coverage
            np.maximum(max_coverage, coverage, out=max_coverage)
        return total * (max_coverage / np.maximum(weight, 1e-12))

    def _warp_layer(
        self, frame: int, t: int, background: np.ndarray, keep_light: bool
    ) -> tuple[np.ndarray, np.ndarray]:
        """Return the visible paint (H, W, 4) of a key frame in `t`, and its coverage (H, W, 1)."""
        paint = self._layers[frame]
        total, coverage = (np.zeros((*background.shape[:2], n), np.float32) for n in (4, 1))
        for surface in self._surfaces[frame]:
            if (warp := self._warper.warp(surface, t)) is None:
                continue
            layer = warp.sample(paint.layer) * warp.coverage[..., None]
            if keep_light:
                layer[..., :3] *= _estimate_gain(warp, paint.plate, background)[..., None]
            # Unlike compositing, adding leaves no seam between adjacent surfaces.
            layer += total[warp.box]
            total[warp.box] = layer / np.maximum(layer[..., 3:], 1)
            coverage[warp.box] = np.minimum(coverage[warp.box] + warp.coverage[..., None], 1)
        return total, coverage


def _estimate_gain(warp: SurfaceWarp, plate: np.ndarray, background: np.ndarray) -> np.ndarray:
    """Return the brightness of a frame relative to the key frame `plate`, in the warp's box."""
    sigma = len(background) / ILLUMINATION_SIGMAS_PER_HEIGHT

    def estimate_illumination(image: np.ndarray) -> np.ndarray:
        values = image.astype(np.float32).mean(-1) * warp.coverage
        return blur(values, sigma) + 1e-3 * values.max()

    before, after = map(estimate_illumination, (warp.sample(plate), background[warp.box]))
    return np.clip(after / np.maximum(before, 1e-6), MIN_GAIN, MAX_GAIN)


def composite_over(layer: np.ndarray, background: np.ndarray) -> np.ndarray:
    """Composite a premultiplied (H, W, 4) layer over an (H, W, 3) frame, keeping its dtype."""
    alpha = layer[..., 3:]
    mixed = layer[..., :3] + background.astype(np.float32) * (1 - alpha)
    return np.where(alpha > 1e-3, saturate_cast(mixed, background.dtype), background)
