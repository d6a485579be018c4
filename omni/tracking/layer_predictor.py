"""Track points through the layered fields of a video's windows.

A query moves with the layer that has the largest rendering weight at its position. Its track is
handed over to the next window in the shared frame in which the point is seen best.

Shapes: N points, T times, L layers, S samples per ray. Positions are in processing pixels.
"""

from dataclasses import dataclass
from functools import cached_property
from typing import Self

import numpy as np
import torch
from torch import Tensor

from omni.field.model.layer_motion import LayerBijections
from omni.field.model.layered import LayeredField
from omni.geometry.coords import inside, normalize, tolerance_scale
from omni.runtime.progress import Progress, no_progress
from omni.tracking.appearance import compute_frame_contrast
from omni.tracking.field_predictor import FieldPredictor, group_by_time
from omni.tracking.fusion import FieldEstimate

__all__ = ["NO_LAYER", "PATCH_OFFSETS", "WELL_RENDERED_ERROR", "LayerEstimate", "LayerPredictor"]

NO_LAYER = -1

PATCH_OFFSETS = np.array([(0, 0), (1, 0), (-1, 0), (0, 1), (0, -1)], np.float32)
"""A pixel and its four neighbors."""

WELL_RENDERED_ERROR = 1.0
"""`LayerEstimate.error` below which the volume is reliable without further evidence."""

MISALIGNMENT_PX = 0.5
"""Misalignment whose color error is part of the unit of the rendering error."""

CONTRAST_FRACTION = 0.1
"""Fraction of a frame's standard deviation that is added to it, for changes of illumination."""

SAME_MOTION_PX = 2.0
"""Mean distance within which two layers move a point alike, at a 256 px short side. Such layers
share a surface, so they do not occlude each other."""

NUM_PROBE_FRAMES = 4
"""Number of frames in which the motions of the layers are compared."""

RAYS_PER_CHUNK_POINT = 8
"""Rays per batch, relative to `output.chunk`. They are cheaper than those of a neural field."""

QUERY_ERROR_WEIGHT = 0.6
"""Fraction of the residual around the query that bounds the error of a track from below. A query on
a surface that no layer models would otherwise follow the well-rendered background."""

MAX_ERROR = 10.0
"""Rendering error of the times that the volume does not reach."""

MIN_ERROR_SCALE_GRAY_LEVELS = 1.0
"""Lower bound on the unit of the rendering error, which accounts for quantization."""

SIGMA_COEFFICIENTS = (0.28, 0.7, 0.46, 1.78)
"""(a, b, c, d) of `sigma = a error^b elapsed^c exp(d (1 - visibility))`, in pixels at a 256 px
short side. They are fitted by `scripts/train_layer_gate.py`."""


@dataclass
class LayerEstimate(FieldEstimate):
    """Tracks from a layered field, with the evidence for them.

    Attributes:
        residual: (N, T) color error of the rendering at each position, in units of `error_scale`.
        error: (N, T) mean residual along the visible part of the track in each window, but no less
            than in the windows between it and the query.
        layer: (N, T) layer of the point in the window that tracks it, or `NO_LAYER`.
        occluder: (N, T) layer that covers most of the point, or `NO_LAYER` if it is visible.
        window: (N, T) index of the window that these layers belong to.
    """

    residual: np.ndarray
    error: np.ndarray
    layer: np.ndarray
    occluder: np.ndarray
    window: np.ndarray

    @classmethod
    def unknown(cls, xy: np.ndarray, count: int) -> Self:
        """Create invisible tracks that stay at the positions `xy` (N, 2) for `count` times."""
        shape = len(xy), count
        floats = (np.full(shape, value, np.float32) for value in (0, 0, MAX_ERROR, MAX_ERROR))
        layers = np.full((3, *shape), NO_LAYER, np.int16)
        return cls(xy[:, None].repeat(count, 1).astype(np.float32), *floats, *layers)


class LayerPredictor(FieldPredictor):
    """A `FieldPredictor` for layered fields."""

    def get_field(self, window: int) -> LayeredField:
        """Return the field of a window."""
        field = self.windows[window]
        assert isinstance(field, LayeredField)
        return field

    @cached_property
    def error_scale(self) -> np.ndarray:
        """Unit of the rendering error in each frame of the video, in gray levels.

        It grows with the noise, texture and contrast of the frame, so errors in this unit are
        comparable between dark, noisy and clean videos.
        """
        gradients = [
            np.mean([_compute_mean_step(lines) for lines in both])
            for both in zip(self.frames[:, ::4], self.frames.swapaxes(1, 2)[:, ::4], strict=True)
        ]
        contrast = compute_frame_contrast(self.frames)
        scales = MISALIGNMENT_PX * np.array(gradients) + CONTRAST_FRACTION * contrast
        return np.maximum(scales, MIN_ERROR_SCALE_GRAY_LEVELS, dtype=np.float32)

    def predict(  # noqa: D102
        self, query_points: np.ndarray, times: np.ndarray, progress: Progress = no_progress
    ) -> LayerEstimate:
        query_times, xy = query_points[:, 0], self.region.query_positions(query_points)
        estimate, home = LayerEstimate.unknown(xy, len(times)), self.windows.find(query_times)
        for window in np.unique(home).tolist():
            rows = np.flatnonzero((home == window) & self.windows.covers(window, query_times))
            seeds = _Seeds(query_times[rows], xy[rows], np.zeros(len(rows), np.float32))
            self._fill(estimate, rows, window, seeds, times, self.windows.covers(window, times))
            for direction in (-1, 1):
                self._extend(estimate, rows, window, seeds, times, direction)
        a, b, c, d = SIGMA_COEFFICIENTS
        elapsed, scale = np.abs(times - query_times[:, None]), tolerance_scale(self.size)
        growth = elapsed**c * np.exp(d * (1 - estimate.visibility))
        estimate.sigma[:] = scale * a * estimate.error**b * growth
        progress(len(xy))
        return estimate

    def _extend(
        self,
        estimate: LayerEstimate,
        rows: np.ndarray,
        window: int,
        seeds: "_Seeds",
        times: np.ndarray,
        direction: int,
    ) -> None:
        """Continue tracks from a window through the later (1) or earlier (-1) ones of its shot."""
        spans, points = self.windows.spans, np.arange(len(rows))
        while 0 <= window + direction < len(spans):
            beyond = (times - spans[window][::direction][-1]) * direction > 0
            shared = np.intersect1d(spans[window], spans[window + direction])
            if not (beyond.any() and len(shared)):
                return
            overlap = self._track(window, seeds, shared)
            best = (overlap.visibility / (1 + overlap.residual)).argmax(1)
            seen = overlap.visibility[points, best] > 0.5
            error = np.where(seen, overlap.error[:, 0], MAX_ERROR)
            window, seeds = (
                window + direction,
                _Seeds(shared[best], overlap.xy[points, best], error),
            )
            columns = beyond & self.windows.covers(window, times)
            self._fill(estimate, rows, window, seeds, times, columns)

    def _fill(
        self,
        estimate: LayerEstimate,
        rows: np.ndarray,
        window: int,
        seeds: "_Seeds",
        times: np.ndarray,
        columns: np.ndarray,
    ) -> None:
        """Write the tracks of one window into the given rows and column mask of an estimate."""
        if columns.any():
            for name, values in vars(self._track(window, seeds, times[columns])).items():
                getattr(estimate, name)[np.ix_(rows, columns)] = values

    @torch.no_grad()
    def _track(self, window: int, seeds: "_Seeds", times: np.ndarray) -> LayerEstimate:
        """Track points within one window, leaving sigma unset."""
        field, start = self.get_field(window), self.windows.spans[window].start
        frames = slice(start, start + field.num_frames)
        tracker = _WindowTracker(
            field, field.bijection(), self.frames[frames], self.error_scale[frames]
        )
        estimate = LayerEstimate.unknown(seeds.xy, len(times))

        def track_chunk(chunk: slice) -> None:
            rays = RAYS_PER_CHUNK_POINT * self.chunker.size
            limit = max(1, rays // max(len(times), NUM_PROBE_FRAMES * field.num_layers))
            for rows in group_by_time(seeds.times[chunk], limit):
                rows = rows + chunk.start
                time = float(seeds.times[rows[0]]) - start
                for name, values in tracker.track(time, seeds.xy[rows], times - start).items():
                    getattr(estimate, name)[rows] = values

        self.chunker.run(len(seeds.xy), track_chunk)
        estimate.window[:] = window
        np.maximum(estimate.error, seeds.error[:, None], out=estimate.error)
        return estimate


def _compute_mean_step(lines: np.ndarray) -> float:
    """Return the mean color difference along uint8 lines (R, C, 3), or 0 if C is 1."""
    steps = np.abs(np.diff(lines.astype(np.int16), axis=1))
    return steps.mean() if steps.size else 0.0


@dataclass(frozen=True)
class _Seeds:
    """Times (N,) and positions (N, 2) at which tracks enter a window, and their errors so far."""

    times: np.ndarray
    xy: np.ndarray
    error: np.ndarray


@dataclass(frozen=True)
class _WindowTracker:
    """The field, frames and error scales of one window. Times count from its first frame."""

    field: LayeredField
    bijections: LayerBijections
    frames: np.ndarray
    error_scale: np.ndarray

    def track(self, time: float, xy: np.ndarray, times: np.ndarray) -> dict[str, np.ndarray]:
        """Return the arrays of `LayerEstimate` for points (N, 2) that share their query time."""
        start, targets, points = map(self._to_tensor, ([time], times, xy[None]))
        layers, weight = self._cast(start, points)
        layer = layers.gather(2, weight.argmax(2, keepdim=True))[..., 0]
        uv = self.bijections.at(start).to_canonical(layer, points.double())
        path = self.bijections.at(targets).from_canonical(layer, uv).float()
        layers, weight = self._cast(targets, path)
        alike = self._find_alike(start, points, layer).expand(len(times), -1, -1).gather(2, layers)
        unoccluded = (weight * alike).sum(2).clamp(max=1)
        occluder = layers.gather(2, (weight * ~alike).argmax(2, keepdim=True))[..., 0]
        arrays = {
            "xy": path,
            "visibility": unoccluded * inside(path, self.field.size),
            "layer": layer,
            "occluder": occluder.masked_fill(unoccluded > 0.5, NO_LAYER),
        }
        result = {name: value.transpose(0, 1).cpu().numpy() for name, value in arrays.items()}
        residual = self._measure_residual(times, result["xy"])
        patch = xy[:, None] + PATCH_OFFSETS
        at_query = self._measure_residual(np.array([time]), patch.reshape(-1, 1, 2))
        at_query, visibility = at_query.reshape(len(xy), -1).mean(1), result["visibility"]
        along = ((visibility * residual).sum(1) + at_query) / (visibility.sum(1) + 1)
        error = np.maximum(along, QUERY_ERROR_WEIGHT * at_query)
        return result | {"residual": residual, "error": error[:, None]}

    def _to_tensor(self, values: object) -> Tensor:
        return torch.from_numpy(np.array(values, np.float32)).to(self.field.gain.device)

    def _cast(self, times: Tensor, xy: Tensor) -> tuple[Tensor, Tensor]:
        """Return the layers and the weights (T, N, S) of the samples at positions (T, N, 2)."""
        rays = self.field.cast(times, normalize(xy, self.field.size), None, self.bijections)
        return rays.canonical[..., 2].long(), rays.weight

    def _find_alike(self, time: Tensor, xy: Tensor, layer: Tensor) -> Tensor:
        """Mark the layers (1, N, L) that move points (1, N, 2) like their own layers (1, N) do."""
        count, field = self.field.num_layers, self.field
        layers = torch.arange(count, device=xy.device).repeat(1, xy.shape[1])
        uv = self.bijections.at(time).to_canonical(layers, xy.repeat_interleave(count, 1))
        probes = (np.arange(NUM_PROBE_FRAMES) + 0.5) * field.num_frames // NUM_PROBE_FRAMES
        paths = self.bijections.at(self._to_tensor(probes).long()).from_canonical(layers, uv)
        paths = paths.unflatten(1, (-1, count))
        distance = (paths - paths.take_along_dim(layer[..., None, None], 2)).norm(dim=-1)
        return distance.mean(0, keepdim=True) < SAME_MOTION_PX * tolerance_scale(field.size)

    def _measure_residual(self, times: np.ndarray, xy: np.ndarray) -> np.ndarray:
        """Return the relative rendering error (N, T) of the pixels nearest to points (N, T, 2)."""
        size, frames = self.field.size, np.rint(times).astype(int).clip(0, len(self.frames) - 1)
        pixels = np.nan_to_num(xy).clip(0, (size[1] - 1, size[0] - 1)).astype(int)
        centers = normalize(self._to_tensor(pixels.swapaxes(0, 1) + 0.5), size)
        rays = self.field.cast(self._to_tensor(frames).long(), centers, None, self.bijections)
        rendered = 255 * rays.composite_color().clamp(0, 1).transpose(0, 1).cpu().numpy()
        observed = self.frames[frames, pixels[..., 1], pixels[..., 0]]
        return np.abs(rendered - observed).mean(-1) / self.error_scale[frames]
