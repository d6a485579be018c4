"""Find positions whose colors plainly contradict those of their query.

A small, fast object can vanish from optical flow altogether. The flow is then consistent, so the
tracker confidently leaves the point on the background, and only the colors reveal the fault.

A position is contradicted if none of these explains its color: noise, a small offset, a change of
exposure, a shadow, or blur. Light and pose change the brightness far more than the hue, which has a
limit of its own. Every decision depends on one query and one frame alone.

A patch consists of a center and three rings of samples. The query's color may be found anywhere on
the two inner rings, so rotation does not matter. Tolerances are multiples of a frame's noise level:
the color error that `estimate_noise` expects from its gradients and contrast, not sensor noise.

Shapes: N queries, M frames, K suspect positions, P samples. Positions are in processing pixels, and
colors in 8-bit gray levels.
"""

from dataclasses import dataclass

import numpy as np
import torch
from torch import Tensor

from omni.correspondences.colors import estimate_noise
from omni.geometry.bilinear import sample_video
from omni.geometry.coords import make_ring, tolerance_scale
from omni.geometry.records import ArrayRecord

__all__ = [
    "CORE",
    "INSIDE",
    "SURROUNDINGS",
    "ColorCheck",
    "QueryColors",
    "find_vanished_details",
    "make_patch_offsets",
    "measure_detail",
]

TOLERANCE = 6.0
"""Unexplained color difference above which a position is contradicted, in noise levels."""

STRICT_TOLERANCE = 2.0
"""Tolerance where the surroundings have not changed, which rules out a change of light or pose."""

UNCHANGED_TOLERANCE = 0.5
"""Median difference up to which the surroundings have not changed, in noise levels."""

MAX_HUE_CHANGE = 30.0
"""Unexplained change of hue above which a position is contradicted at any noise, in gray levels."""

OFFSET_RADII_PX = (1.0, 2.5)
"""Radii of the rings on which the query's color may also be found, at a 256 px short side."""

SURROUND_RADIUS_PX = 12.0
"""Radius of the ring that shows the illumination and the background, at a 256 px short side."""

NUM_DIRECTIONS = 8
"""Number of samples on each ring."""

MAX_GAIN = 4.0
"""Largest factor by which a shadow or a light changes a color."""

MIN_OPACITY = 0.5
"""Smallest fraction of a point's own color that blur leaves."""

MIN_DETAIL_OPACITY = 0.3
"""That fraction for a detail that is finer than the processed frames."""

BATCH_SUSPECTS = 4096
"""Number of positions, of several frames, that are examined at once. Every operation has a fixed
cost, and lets go of the GIL."""

CORE = slice(1 + NUM_DIRECTIONS)
"""Samples of a patch at its center, which comes first, and on its innermost ring."""

INSIDE = slice(-NUM_DIRECTIONS)
"""Samples of a patch at its center and on the rings of `OFFSET_RADII_PX`."""

SURROUNDINGS = slice(-NUM_DIRECTIONS, None)
"""Samples of a patch on its outermost ring."""


@dataclass
class QueryColors(ArrayRecord):
    """The appearance of N queries.

    Attributes:
        patch: (N, P, 3) colors around the queries.
        frame_mean: (N, 1, 3) mean colors of their frames.
        frame_deviation: (N, 1, 3) standard deviations of the colors of their frames.
        noise: (N,) noise levels of their frames.
    """

    patch: Tensor
    frame_mean: Tensor
    frame_deviation: Tensor
    noise: Tensor

    def match_exposure(self, mean: Tensor, deviation: Tensor) -> Tensor:
        """Return the patches (N, P, 3) as in frames of other means and deviations (N, 1, 3)."""
        gain = deviation / self.frame_deviation
        return ((self.patch - self.frame_mean) * gain + mean).clamp(0, 255)


@dataclass
class _Suspects(ArrayRecord):
    """K positions whose centers lack the color of their query.

    Attributes:
        row: (K,) index of the query.
        column: (K,) index of the frame.
        patch: (K, P, 3) colors around the positions.
        noise: (K,) larger noise level of both frames.
        frame_mean: (K, 1, 3) mean colors of their frames.
        frame_deviation: (K, 1, 3) standard deviations of the colors of their frames.
    """

    row: Tensor
    column: Tensor
    patch: Tensor
    noise: Tensor
    frame_mean: Tensor
    frame_deviation: Tensor


class ColorCheck:
    """Compares the colors at tracked positions with the colors at their queries.

    Args:
        frames: (T, h, w, 3) uint8 processed frames.
        device: Device of the tracks, to which one frame at a time is copied.

    Attributes:
        offsets: (P, 2) the samples of a patch, in processing pixels.
    """

    def __init__(self, frames: np.ndarray, device: torch.device | str = "cpu"):
        self._frames = frames
        self._device = device
        self._statistics: dict[int, Tensor] = {}
        offsets = tolerance_scale(frames.shape[1:3]) * make_patch_offsets()
        self.offsets = torch.from_numpy(offsets).to(device)

    def measure_noise(self, frames: Tensor) -> Tensor:
        """Return the noise levels (N,) of some frames (N,), in gray levels."""
        distinct, index = frames.unique(return_inverse=True)
        return torch.stack([self._describe_frame(t)[2] for t in distinct.tolist()])[index]

    def find_contradictions(
        self,
        query_frames: Tensor,
        query_xy: Tensor,
        frames: np.ndarray,
        xy: Tensor,
        tested: Tensor,
        is_assumed: Tensor | None = None,
    ) -> Tensor:
        """Return an (N, M) mask of the positions that cannot show the surface of their query.

        Args:
            query_frames: (N,) frame indices of the queries.
            query_xy: (N, 2) positions of the queries in those frames.
            frames: (M,) frame indices of the positions.
            xy: (N, M, 2) positions.
            tested: (N, M) mask of the positions to test. The others are never contradicted.
            is_assumed: (N, M) mask of the positions that a model has given. They cannot have been
                left behind, so even a shadow that spares their surroundings explains a change.
        """
        contradicted = torch.zeros_like(tested)
        if not tested.any():
            return contradicted

        queries = self.describe_queries(query_frames, query_xy)
        query_colors = queries.patch[:, 0].contiguous()
        pending: list[_Suspects] = []
        num_pending = 0
        for column, t in enumerate(frames.tolist()):
            frame = self._load(t)
            mean, deviation, frame_noise = self._describe_frame(t)
            noise = torch.maximum(frame_noise, queries.noise)

            # Most positions have the color of their query at their center, and need no patch.
            has_changed = _has_other_center(query_colors, _sample(frame, xy[:, column]), noise)
            suspect = has_changed & tested[:, column] & (query_frames != t)
            rows = suspect.nonzero()[:, 0]
            seen = _sample(frame, xy[rows, column, None] + self.offsets)
            exposure = (values.expand(len(rows), 1, 3) for values in (mean, deviation))
            pending.append(
                _Suspects(rows, torch.full_like(rows, column), seen, noise[rows], *exposure)
            )
            num_pending += len(rows)
            if num_pending >= BATCH_SUSPECTS or column == len(frames) - 1:
                found = _confirm(_Suspects.concatenate(pending), queries, is_assumed)
                contradicted[found.row, found.column] = True
                pending, num_pending = [], 0
        return contradicted

    def compare(
        self,
        queries: QueryColors,
        frames: np.ndarray,
        patches: Tensor,
        tested: Tensor,
        is_assumed: Tensor,
    ) -> Tensor:
        """Do the same as `find_contradictions`, given the patches (N, M, P, 3) of the positions."""
        contradicted = torch.zeros_like(tested)
        if not tested.any():
            return contradicted
        statistics = zip(*map(self._describe_frame, frames.tolist()), strict=True)
        mean, deviation, frame_noise = map(torch.stack, statistics)
        noise = torch.maximum(frame_noise, queries.noise[:, None])
        has_changed = _has_other_center(queries.patch[:, :1], patches[:, :, 0], noise)
        cells = rows, columns = (has_changed & tested).nonzero(as_tuple=True)
        exposure = mean[columns, None], deviation[columns, None]
        suspects = _Suspects(rows, columns, patches[cells], noise[cells], *exposure)
        found = _confirm(suspects, queries, is_assumed)
        contradicted[found.row, found.column] = True
        return contradicted

    def describe_queries(self, frames: Tensor, xy: Tensor) -> QueryColors:
        """Sample the appearance of queries (N, 2) in their frames (N,)."""
        queries = QueryColors(
            patch=xy.new_empty(len(xy), len(self.offsets), 3),
            frame_mean=xy.new_empty(len(xy), 1, 3),
            frame_deviation=xy.new_empty(len(xy), 1, 3),
            noise=xy.new_empty(len(xy)),
        )
        for t in frames.unique().tolist():
            rows = (frames == t).nonzero()[:, 0]
            patch = _sample(self._load(t), xy[rows, None] + self.offsets)
            mean, deviation, noise = self._describe_frame(t)
            queries.assign(rows, QueryColors(patch, mean, deviation, noise))
        return queries

    def _load(self, t: int) -> Tensor:
        """Return one frame (1, h, w, 3) on the device."""
        return torch.from_numpy(self._frames[t : t + 1]).to(self._device)

    def _describe_frame(self, t: int) -> tuple[Tensor, Tensor, Tensor]:
        """Return a frame's mean color (3,), its standard deviation (3,) and its noise level ()."""
        if t not in self._statistics:
            frame = self._frames[t]
            colors = frame[::4, ::4].reshape(-1, 3).astype(np.float32)
            noise = np.full(3, 255 * estimate_noise(frame))
            values = np.array([colors.mean(0), colors.std(0) + 1, noise], np.float32)
            self._statistics[t] = torch.from_numpy(values).to(self._device)
        mean, deviation, channel_noise = self._statistics[t]
        return mean, deviation, channel_noise[0]


def _has_other_center(query: Tensor, seen: Tensor, noise: Tensor) -> Tensor:
    """Return which (...) colors (..., 3) differ beyond the strict tolerance at some noise."""
    return _max_norm(seen - query) > STRICT_TOLERANCE * noise


def _confirm(suspects: _Suspects, queries: QueryColors, is_assumed: Tensor | None) -> _Suspects:
    """Return the suspects that are contradicted; see `ColorCheck.find_contradictions`."""
    # Most of them have only moved a little.
    patch = queries.patch[suspects.row]
    seen = suspects.patch
    tolerance = _choose_tolerance(patch, seen, suspects.noise)
    change = seen[:, INSIDE] - patch[:, :1]
    if is_assumed is not None:
        unshaded = _subtract_shading(seen[:, INSIDE], patch[:, :1])
        change = unshaded.where(is_assumed[suspects.row, suspects.column, None, None], change)
    has_changed = (_max_norm(change).amin(1) > tolerance) | _has_other_hue(patch, seen)
    remaining = has_changed.nonzero()[:, 0]
    suspects = suspects.subset(remaining)

    # The rest must match their query either as it is, or at the exposure of their frame.
    own = queries.subset(suspects.row)
    exposed = own.match_exposure(suspects.frame_mean, suspects.frame_deviation)
    variants = torch.cat([own.patch, exposed])
    seen = suspects.patch.repeat(2, 1, 1)
    differs = _compare(variants, seen) > tolerance[remaining].repeat(2)
    differs |= _has_other_hue(variants, seen)
    return suspects.subset(differs.view(2, len(suspects)).all(0).nonzero()[:, 0])


def make_patch_offsets() -> np.ndarray:
    """Return the offsets (P, 2) of the samples of a patch, at a 256 px short side."""
    rings = (make_ring(NUM_DIRECTIONS, radius) for radius in (*OFFSET_RADII_PX, SURROUND_RADIUS_PX))
    return np.vstack([(0, 0), *rings], dtype=np.float32)


def measure_detail(patch: Tensor, noise: Tensor) -> Tensor:
    """Return how much (K,) the centers of patches (K, P, 3) stand out, given noise levels (K,).

    Only above 1 can `find_vanished_details` tell a missing detail from a blurred one.
    """
    contrast = _max_norm(patch[:, CORE].mean(1) - _median(patch[:, SURROUNDINGS])[:, 0])
    return MIN_DETAIL_OPACITY * contrast / (STRICT_TOLERANCE * noise)


def find_vanished_details(query: Tensor, seen: Tensor, noise: Tensor) -> Tensor:
    """Return which (K,) patches (K, P, 3) have changed at their center, but far less around it.

    This is the strict test alone. At a high resolution, a track that is merely imprecise would fail
    the other one.
    """
    noise = noise.maximum(_measure_change_around(query, seen) / UNCHANGED_TOLERANCE)
    return _compare(query, seen, MIN_DETAIL_OPACITY) > STRICT_TOLERANCE * noise


def _sample(frame: Tensor, xy: Tensor) -> Tensor:
    """Return the colors (..., 3) of one frame (1, h, w, 3) at positions (..., 2)."""
    return sample_video(frame, xy, xy.new_zeros((), dtype=torch.long))


def _choose_tolerance(query: Tensor, seen: Tensor, noise: Tensor) -> Tensor:
    """Return the color difference (K,) that patches (K, P, 3) may have at noise levels (K,)."""
    is_unchanged = _measure_change_around(query, seen) / noise < UNCHANGED_TOLERANCE
    return torch.where(is_unchanged, STRICT_TOLERANCE, TOLERANCE) * noise


def _measure_change_around(query: Tensor, seen: Tensor) -> Tensor:
    """Return the median color difference (K,) of the surroundings of patches (K, P, 3)."""
    return _median(_max_norm((seen - query)[:, SURROUNDINGS]))[:, 0]


def _compare(query: Tensor, seen: Tensor, min_opacity: float = MIN_OPACITY) -> Tensor:
    """Return the color difference (K,) of patches (K, P, 3) that no local effect explains."""
    query_center = query[:, :1]
    query_core = query[:, CORE].mean(1, keepdim=True)
    seen_core = seen[:, CORE].mean(1, keepdim=True)
    query_around = _median(query[:, SURROUNDINGS])
    seen_around = _median(seen[:, SURROUNDINGS])

    # A shadow darkens the surroundings too, whereas a lost object leaves them as they were.
    gain = (seen_around.sum(-1, keepdim=True) + 1) / (query_around.sum(-1, keepdim=True) + 1)
    query_shaded = (query_core * gain.clamp(1 / MAX_GAIN, MAX_GAIN)).clamp(0, 255)

    # Blur mixes a point's color with its surroundings. These are the strongest mixtures allowed.
    query_blurred = seen_around + min_opacity * (query_core - seen_around)
    seen_blurred = query_around + min_opacity * (seen_core - query_around)

    residuals = [
        seen[:, INSIDE] - query_center,  # after a small offset
        _subtract_blend(seen[:, INSIDE], query_core, query_shaded),  # after a shadow
        _subtract_blend(seen_core, query_core, query_blurred),  # after blur in this frame
        _subtract_blend(query_core, seen_core, seen_blurred),  # after blur in the query's frame
    ]
    return _max_norm(torch.cat(residuals, 1)).amin(1)


def _has_other_hue(query: Tensor, seen: Tensor) -> Tensor:
    """Return which (K,) patches (K, P, 3) share no hue with their queries, for more than blur."""
    query_core = query[:, CORE].mean(1)
    seen_core = seen[:, CORE].mean(1)

    # Blur moves a hue only a part of the way to that of its surroundings.
    to_seen_around = _measure_hue_distance(query_core, _median(seen[:, SURROUNDINGS])[:, 0])
    to_query_around = _measure_hue_distance(seen_core, _median(query[:, SURROUNDINGS])[:, 0])
    by_blur = (1 - MIN_OPACITY) * torch.maximum(to_seen_around, to_query_around)
    differs = _measure_hue_distance(query_core, seen_core) > by_blur.clamp(min=MAX_HUE_CHANGE)

    # At an outline, either patch may lie slightly on the other side.
    rows = differs.nonzero()[:, 0]
    pairs = _measure_hue_distance(query[rows, INSIDE, None], seen[rows, None, INSIDE])
    differs[rows] = pairs.amin((1, 2)) > MAX_HUE_CHANGE
    return differs


def _measure_hue_distance(first: Tensor, second: Tensor) -> Tensor:
    """Return how far (...) the darker of two colors (..., 3) is from all multiples of the other."""
    brightness = torch.maximum(first.norm(dim=-1), second.norm(dim=-1))
    return torch.linalg.cross(first, second).norm(dim=-1) / (brightness + 1)


def _median(ring: Tensor) -> Tensor:
    """Return the median (K, 1, ...) of a ring (K, P, ...) as the mean of its two middle values."""
    middle = NUM_DIRECTIONS // 2
    return ring.sort(1).values[:, middle - 1 : middle + 1].mean(1, keepdim=True)


def _subtract_shading(colors: Tensor, query: Tensor) -> Tensor:
    """Return the offsets of colors (K, P, 3) from their query (K, 1, 3) in any light."""
    return _subtract_blend(colors, query / MAX_GAIN, query * MAX_GAIN)


def _subtract_blend(colors: Tensor, first: Tensor, second: Tensor) -> Tensor:
    """Return the offsets of colors (K, P, 3) from the line segment between two others (K, 1, 3)."""
    offset = colors - first
    axis = second - first
    weight = (offset * axis).sum(-1, keepdim=True) / (axis.square().sum(-1, keepdim=True) + 1)
    return offset - weight.clamp(0, 1) * axis


def _max_norm(difference: Tensor) -> Tensor:
    """Return the largest absolute channel (...) of color differences (..., 3)."""
    red, green, blue = difference.abs().unbind(-1)
    return torch.maximum(torch.maximum(red, green), blue)
