"""Align each query's patch along its track, from the processing size to the original size.

The posterior of a level is the prior of the next, so a position keeps the result of the finest
level that matches, or stays as it is if none does.

Appearance changes, so the template is renewed in fixed key frames. It does not drift as long as the
query's own patch still matches there, because each renewal is aligned with that too. A result
depends neither on other queries nor on which other frames are requested.

Source: Matthews, Ishikawa and Baker, "The Template Update Problem", TPAMI 2004.

Shapes: N queries, F frames, n positions.
"""

from collections.abc import Iterator
from dataclasses import dataclass, replace
from typing import Self

import numpy as np
import torch
from torch import Tensor

from omni.geometry.coords import inside, rescale
from omni.geometry.covariance import covariance, decompose_covariance
from omni.geometry.records import ArrayRecord
from omni.tracking.interface import TrackEstimate
from omni.tracking.refinement.alignment import PatchAligner, PatchPose
from omni.tracking.refinement.original_frames import NUM_EXTRA_LEVELS, OriginalFrames

__all__ = ["Refiner", "Templates", "list_key_frames"]

PATCH_RADIUS = 7
"""Number of samples on each side of a patch's center, one per pixel of its level, or per processing
pixel if the video is enlarged."""

WINDOW_SIGMA = 5.0
"""Standard deviation of their weights, in samples."""

MIN_STEPS, MIN_FINAL_STEPS = 4, 2
"""Gauss-Newton steps in all, and at the original size. The other levels take one each."""

TYPICAL_ERROR = 0.5
"""Error of most positions, in sigmas. Sigma is larger, because it also covers the heavy tails."""

MIN_PRIOR_PX = 0.05
"""Error, in processing pixels, that any track may have, because smaller motion escapes the flow."""

MODEL_SIGMA_PX = 0.04
"""Error that remains after a perfect match, in pixels of its level."""

CORRELATIONS = 0.92, 0.98
"""Range of correlations over which the result of a level fades in."""

KEY_FRAME_INTERVAL = 16
"""Frames between two renewals. The first is at least half as far from the query."""

MIN_RENEWAL_GAIN = 0.5
"""Fraction of the variance that the alignment must remove, for a position to give a template."""

BATCH_POSITIONS = {"cpu": 2**10, "cuda": 2**14, "mps": 2**14}
"""Number of positions that are aligned at once, by device type. Each takes about 40 kB."""


@dataclass
class Templates(ArrayRecord):
    """The places from which the patches of N points are cut, in processing pixels.

    Attributes:
        frame: (N,) frames.
        refined: The points in these frames, with their Jacobians since the query.
        coarse: The same before refinement.
    """

    frame: Tensor
    refined: PatchPose
    coarse: PatchPose

    @classmethod
    def at_queries(cls, frame: Tensor, xy: Tensor) -> Self:
        """Create the first templates of queries (N, 2) in frames (N,)."""
        identity = torch.eye(2, device=xy.device).repeat(len(xy), 1, 1)
        return cls(frame, *[PatchPose(xy, identity, 0 * identity)] * 2)


def list_key_frames(first: int, last: int) -> np.ndarray:
    """Return the frames from `first` to `last` in which templates are renewed."""
    return np.arange(first + -first % KEY_FRAME_INTERVAL, last + 1, KEY_FRAME_INTERVAL)


class Refiner:
    """Refines tracks in batches on one device.

    Attributes:
        frames: The original video, which must be loaded before `refine` is called.
    """

    def __init__(self, frames: OriginalFrames, device: torch.device):
        self.frames, self._device = frames, device
        self._aligner = PatchAligner(PATCH_RADIUS, WINDOW_SIGMA, device)

    def refine(
        self, queries: Templates, latest: Templates, frames: np.ndarray, tracks: TrackEstimate
    ) -> tuple[TrackEstimate, dict[int, Templates]]:
        """Refine the positions, Jacobians and error ellipses of tracks where they are visible.

        Args:
            queries: Result of `Templates.at_queries`, on the device of the tracks.
            latest: The same, or the templates with which an earlier call ended.
            frames: (F,) ascending frame indices, including the key frames on the way.
            tracks: Tracks in these frames.

        Returns:
            The refined tracks, and the templates that they end with in the directions 1 and -1.
        """
        targets = torch.from_numpy(frames).to(queries.frame)
        elapsed, ends = targets - queries.frame[:, None], {}
        xy = queries.refined.xy[:, None].where(elapsed[..., None] == 0, tracks.xy)
        coarse = PatchPose(
            xy, tracks.jacobian, covariance(tracks.sigma, tracks.aspect, tracks.correlation)
        )
        fine = PatchPose(*(values.clone() for values in vars(coarse).values()))
        usable = tracks.visible & inside(xy, self.frames.region.size)
        for step in (1, -1):
            ends[step] = current = latest.subset(torch.arange(len(xy), device=xy.device))
            order, is_key = np.arange(len(frames))[::step], frames % KEY_FRAME_INTERVAL == 0
            pending = usable & (step * elapsed > 0)
            renews = torch.from_numpy(is_key).to(xy.device) & (
                2 * step * elapsed >= KEY_FRAME_INTERVAL
            )
            renews &= step * (targets - latest.frame[:, None]) > 0  # windows overlap
            for cells in self._list_batches(pending, order, is_key):
                rows, t, track = cells[0], targets[cells[1]], coarse.subset(cells)
                found, gain = self._follow(current.subset(rows), t, track)
                if (again := renews[cells] & (current.frame != queries.frame)[rows]).any():
                    first = queries.subset(rows[again])
                    exact, more = self._follow(first, t[again], found.subset(again))
                    found.assign(again, exact)
                    gain[again] = gain[again].maximum(more)
                fine.assign(cells, found)
                renewed = renews[cells] & (gain > MIN_RENEWAL_GAIN)
                current.assign(rows[renewed], Templates(t, found, track).subset(renewed))
        sigma, aspect, correlation = decompose_covariance(fine.covariance)
        ellipses = {"sigma": sigma, "aspect": aspect, "correlation": correlation}
        return replace(tracks, xy=fine.xy, jacobian=fine.jacobian, **ellipses), ends

    def _list_batches(
        self, pending: Tensor, order: np.ndarray, is_key: np.ndarray
    ) -> Iterator[tuple[Tensor, Tensor]]:
        """Yield the rows and columns of a mask (N, F), with its columns in an order (F,).

        Frame by frame, a batch touches few pages of the video. None continues past a key frame.
        """
        for part in np.split(order, np.flatnonzero(is_key[order]) + 1):
            columns = torch.from_numpy(part.copy()).to(pending.device)
            batches = pending[:, columns].T.nonzero().split(BATCH_POSITIONS[self._device.type])
            yield from ((batch[:, 1], columns[batch[:, 0]]) for batch in batches if len(batch))

    def _follow(
        self, templates: Templates, frames: Tensor, track: PatchPose
    ) -> tuple[PatchPose, Tensor]:
        """Find n templates in frames (n,); also return the fractions (n,) of variance removed."""
        region, start, home = self.frames.region, templates.refined, track.xy.device
        # The track probably still has the error that it had at the template.
        offset = start.xy - templates.coarse.xy
        origin, xy = (rescale(v, region.size, region.extent) for v in (start.xy, track.xy + offset))
        jacobian = track.jacobian @ torch.linalg.inv_ex(templates.coarse.jacobian)[0]
        spread = TYPICAL_ERROR**2 * track.covariance + MIN_PRIOR_PX**2 * torch.eye(2, device=home)
        prior = PatchPose(*(v.to(self._device) for v in (xy, jacobian, spread / region.scale**2)))
        located = self._locate(
            prior, *(v.to(self._device) for v in (templates.frame, origin, frames))
        )
        found = PatchPose(*(values.to(home) for values in vars(located).values()))
        posterior = found.covariance * region.scale**2
        gain = (1 - _trace(posterior) / _trace(spread)).clamp(0, 1)
        confirmed = (gain[:, None] / MIN_RENEWAL_GAIN).clamp(max=1)
        shift = rescale(found.xy - xy, region.extent, region.size) + confirmed * offset
        total = posterior / TYPICAL_ERROR**2 + found.jacobian @ start.covariance @ found.jacobian.mT
        # Alignment cannot make a track less certain than it was, except by moving it.
        excess = _trace(total) / (_trace(track.covariance) + shift.square().sum(1))
        total = total / excess.clamp(min=1)[:, None, None]
        return PatchPose(track.xy + shift, found.jacobian @ start.jacobian, total), gain

    def _locate(
        self, pose: PatchPose, starts: Tensor, origins: Tensor, frames: Tensor
    ) -> PatchPose:
        """Find points (n, 2) of frames (n,) in others (n,) from a prior, in original pixels."""
        read, identity = self.frames.read_tiles, torch.eye(2, device=self._device)
        # Where a surface appears larger, it is read from a coarser level, which is as sharp.
        octaves = (pose.jacobian.square().sum((1, 2)) / 2).log2() / 2
        octaves = octaves.round().clamp(-NUM_EXTRA_LEVELS, NUM_EXTRA_LEVELS).long()
        for level in range(top := self.frames.processing_level, -1, -1):
            source, target = level - octaves.clamp(max=0), level + octaves.clamp(min=0)
            aligner, spacing = self._aligner, 2.0**source / max(1, self.frames.region.scale)
            found, correlation = aligner.align(
                aligner.cut(read(starts, source, origins, aligner.side + 5), origins, spacing),
                read(frames, target, pose.xy, 2 * aligner.side),  # room to turn, stretch and move
                replace(pose, jacobian=pose.jacobian * spacing[:, None, None]),
                steps=1 if level else max(MIN_FINAL_STEPS, MIN_STEPS - top),
            )
            found.jacobian = found.jacobian / spacing[:, None, None]
            found.covariance += (MODEL_SIGMA_PX * 2.0 ** target[:, None, None]) ** 2 * identity
            pose = _fade(pose, found, correlation)
        return pose


def _fade(prior: PatchPose, found: PatchPose, correlation: Tensor) -> PatchPose:
    """Move from the prior to the result of a level, as far as its correlation (n,) warrants."""
    low, high = CORRELATIONS
    trust, parts = ((correlation - low) / (high - low)).clamp(0, 1), []
    for old, new in zip(vars(prior).values(), vars(found).values(), strict=True):
        share = trust.view(-1, *[1] * (old.ndim - 1))
        parts.append(old.lerp(new, share).where(share > 0, old))  # a failed result may be NaN
    return PatchPose(*parts)


def _trace(matrices: Tensor) -> Tensor:
    return matrices[:, 0, 0] + matrices[:, 1, 1]
