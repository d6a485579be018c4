"""Re-detect lost points by their appearance.

A flow chain that has slid onto an occluder stays there, but the point's descriptor can still be
matched (see `omni.preprocess.descriptors`). Its position is modeled as a hidden Markov model over
the patch grid. Flow defines the transitions. The likelihood combines the similarity to the query
with the existing track, weighted by its confidence. The forward-backward algorithm gives the
posterior in every frame, including those without descriptors of their own.

A flow chain is a track made by composing optical flows from frame to frame.

Sources: L. Rabiner, "A Tutorial on Hidden Markov Models", 1989; the histogram filter in Thrun,
Burgard and Fox, "Probabilistic Robotics", 2005.

Shapes: N points, T frames, C channels, r x c patches.
"""

import math
from dataclasses import dataclass
from functools import cached_property
from itertools import pairwise

import numpy as np
import torch
import torch.nn.functional as F
from torch import Tensor

from omni.correspondences.flow.graph import FlowGraph
from omni.correspondences.interface import REDETECTED, FrameQueries, Selection
from omni.geometry.coords import length, normalize, pixel_centers, rescale
from omni.geometry.robust import gaussian
from omni.runtime.threads import run_in_slices
from omni.storage.codec import decode_flow
from omni.storage.store import UNKNOWN_LABEL, Store

__all__ = ["RedetectionStep"]

MAX_CONFIDENCE = 0.3
"""Confidence below which a position is re-detected."""

MIN_VISIBILITY = 0.1
"""Visibility below which a point is not re-detected: any match of an occluded point is false."""

CONFIDENCE_FACTOR = 0.5
"""Discount on the confidence of a re-detected position, which was predicted for the old position.
Without it, tracks jump back and forth while flagged visible."""

MIN_SHIFT_PATCHES = 1.0
"""Smallest correction that is applied. Below it, the track is more accurate than the
descriptors."""

SIMILARITY_TEMPERATURE = 0.1
"""Softmax temperature of the cosine similarities to the query."""

JUMP_PROBABILITY = 3e-4
"""Probability per frame that a point jumps to a random patch, regardless of the flow."""

MOTION_SIGMA_PATCHES = 0.5
"""Standard deviation of a point's motion around the flow."""

TRACK_SIGMA_PATCHES = 0.7
"""Standard deviation of the existing track's positions."""

MODE_RADIUS_PATCHES = 2.0
"""Radius around the posterior's mode over which the position is averaged."""

SIGMA_INFLATION = 3.0
"""Factor on the posterior's standard deviation, which wrongly assumes independent frames."""

BLOCK_FRAMES = 64
"""Number of frames whose messages are held in memory. Those of earlier blocks are recomputed."""

MAX_STATES_PER_THREAD = 2**22
"""Maximum number of points times frames times patches that a thread holds at once."""

THREAD_BYTES = 16 * MAX_STATES_PER_THREAD
"""Peak memory of one thread."""


@dataclass
class _Points:
    """A batch of points to re-detect, with positions in units of patches.

    Attributes:
        xy: (N, T, 2) existing tracks.
        confidence: (N, T) confidence of those tracks.
        frames: (N,) query frames.
        query: (N, 2) query positions.
        descriptors: (N, C) descriptors of the queries.
        labels: (N,) mask labels of the queries.
    """

    xy: Tensor
    confidence: Tensor
    frames: Tensor
    query: Tensor
    descriptors: Tensor
    labels: Tensor


class RedetectionStep:
    """Re-detects lost points in one video.

    Args:
        store: Preprocessed video with descriptors.
        flow_graph: The stored flows.
        device: Device to compute on. It holds all descriptors and masks, about 1 MB per frame.
    """

    def __init__(self, store: Store, flow_graph: FlowGraph, device: torch.device):
        assert store.descriptors is not None
        self._flow_graph, self._device = flow_graph, device
        self._described = store.described_frames
        # A described frame also stands for the frames that have no descriptors of their own.
        self._temperature = SIMILARITY_TEMPERATURE * len(self._described) / store.num_frames
        self._stored_descriptors = torch.from_numpy(store.descriptors)
        self._descriptors = self._stored_descriptors.to(device)
        self._masks = None if store.masks is None else self._to_device(store.masks)
        self._grid = rows, columns = store.descriptors.shape[2:]
        self._patch_size = np.array([store.size[1] / columns, store.size[0] / rows], np.float32)
        self._y = torch.arange(rows, device=device)[:, None] + 0.5
        self._x = torch.arange(columns, device=device) + 0.5
        kernel = torch.exp(-0.5 * (torch.arange(-1, 2, device=device) / MOTION_SIGMA_PATCHES) ** 2)
        self._motion_kernel = kernel[:, None] * kernel / kernel.sum() ** 2

    @cached_property
    def _sampling_grids(self) -> dict[tuple[int, int], Tensor]:
        """Grids by frame and adjacent frame, except where no flow is stored, as across a cut."""
        graph, forward = self._flow_graph, list(pairwise(range(len(self._descriptors))))
        pairs = [pair for pair in forward + [p[::-1] for p in forward] if graph.has_pair(*pair)]
        grids = np.array([_make_sampling_grid(graph, self._grid, *p) for p in pairs], np.float32)
        return dict(zip(pairs, self._to_device(grids), strict=True))

    def refine(self, queries: FrameQueries, tracks: Selection) -> None:
        """Re-detect in place the positions that may be visible but have low confidence."""
        xy, sigma, confidence, source = tracks.xy, tracks.sigma, tracks.confidence, tracks.source
        replaced = (confidence < MAX_CONFIDENCE) & (tracks.visibility > MIN_VISIBILITY)
        points = np.flatnonzero(replaced.any(1))
        if len(points) == 0:
            return

        def redetect_batch(rows: slice) -> tuple[np.ndarray, np.ndarray]:
            index = points[rows]
            return self._redetect(
                xy[index], confidence[index], queries.frames[index], queries.xy[index]
            )

        batch_size = max(
            1, MAX_STATES_PER_THREAD // (min(xy.shape[1], BLOCK_FRAMES) * math.prod(self._grid))
        )
        _ = self._sampling_grids  # before the threads start, or each of them would build the grids
        parts = run_in_slices(redetect_batch, len(points), batch_size, THREAD_BYTES)
        new_xy, new_sigma = (np.concatenate(arrays) for arrays in zip(*parts, strict=True))
        replaced[points] &= length((new_xy - xy[points]) / self._patch_size) > MIN_SHIFT_PATCHES
        xy[replaced], sigma[replaced] = new_xy[replaced[points]], new_sigma[replaced[points]]
        confidence[replaced] *= CONFIDENCE_FACTOR
        source[replaced, 1], source[replaced, 0] = source[replaced, 0], REDETECTED

    @torch.inference_mode()
    def _redetect(
        self, xy: np.ndarray, confidence: np.ndarray, frames: np.ndarray, query: np.ndarray
    ) -> tuple[np.ndarray, np.ndarray]:
        """Run the forward-backward algorithm; return positions (N, T, 2) and sigma (N, T) in px."""
        nearest = self._described[np.abs(self._described - frames[:, None]).argmin(1)]
        seen = np.where((nearest == frames)[:, None], query, xy[np.arange(len(xy)), nearest])
        descriptors, count = self._sample_descriptors(nearest, seen), xy.shape[1]
        labels = self._to_device(self._flow_graph.lookup_labels(frames, query))
        arrays = xy / self._patch_size, confidence, frames, query / self._patch_size
        tracks, confidences, query_frames, queries = map(self._to_device, arrays)
        points = _Points(tracks, confidences, query_frames, queries, descriptors, labels)
        uniform = torch.full(
            (len(xy), *self._grid), 1 / math.prod(self._grid), device=descriptors.device
        )
        blocks = [range(t, min(t + BLOCK_FRAMES, count)) for t in range(0, count, BLOCK_FRAMES)]
        checkpoints = [uniform]
        for block in blocks[:-1]:
            likelihoods, forward_times = (
                self._compute_likelihoods(points, block),
                range(block.start, block.stop + 1),
            )
            checkpoints.append(
                self._pass_messages(checkpoints[-1], likelihoods, forward_times)[block.stop]
            )
        modes: list[tuple[Tensor, Tensor]] = []
        incoming = uniform
        for block, checkpoint in zip(reversed(blocks), reversed(checkpoints), strict=True):
            likelihoods = self._compute_likelihoods(points, block)
            forward = self._pass_messages(checkpoint, likelihoods, block)
            backward_times = range(block.stop - 1, block.start - 2, -1)
            backward = self._pass_messages(incoming, likelihoods, backward_times)
            modes[:0] = [
                self._locate_mode(likelihoods[t] * forward[t] * backward[t]) for t in block
            ]
            incoming = backward[block.start - 1]
        new_xy, sigma = (
            torch.stack(tensors, 1).cpu().numpy() for tensors in zip(*modes, strict=True)
        )
        return new_xy * self._patch_size, SIGMA_INFLATION * sigma * self._patch_size.mean()

    def _compute_likelihoods(self, points: _Points, times: range) -> dict[int, Tensor]:
        """Compute the unnormalized likelihood (N, r, c) of each patch, keyed by frame."""
        likelihoods, at_query = {}, self._gaussian_density(points.query, MOTION_SIGMA_PATCHES)
        for t in times:
            confidence = points.confidence[:, t, None, None]
            track_term = 1 + confidence * (
                self._gaussian_density(points.xy[:, t], TRACK_SIGMA_PATCHES) - 1
            )
            likelihood = track_term * self._match_labels(t, points.labels)
            if t in self._described:
                patches = self._load_descriptors(t)
                similarity = torch.einsum("nd,drc->nrc", points.descriptors, patches)
                similarity -= similarity.amax((1, 2), keepdim=True)  # avoids underflow
                likelihood = likelihood * (similarity / self._temperature).exp()
            likelihoods[t] = torch.where((points.frames == t)[:, None, None], at_query, likelihood)
        return likelihoods

    def _pass_messages(
        self, message: Tensor, likelihoods: dict[int, Tensor], times: range
    ) -> dict[int, Tensor]:
        """Propagate the first frame's `message` through `times`, forward or backward.

        Returns:
            For each frame, the (N, r, c) distribution given all frames that precede it in `times`.
        """
        uniform = 1 / math.prod(self._grid)
        messages = {times[0]: message}
        for previous, t in pairwise(times):
            grid = self._sampling_grids.get((t, previous))
            if grid is None:
                message = torch.full_like(message, uniform)
            else:
                # All points share the flow, so warp them as the channels of one image.
                belief = (message * likelihoods[previous])[None]
                moved = _convolve(
                    F.grid_sample(belief, grid, align_corners=False)[0], self._motion_kernel
                )
                total = moved.sum((1, 2), keepdim=True).clamp(min=1e-30)
                message = (1 - JUMP_PROBABILITY) * moved / total + JUMP_PROBABILITY * uniform
            messages[t] = message
        return messages

    def _locate_mode(self, posterior: Tensor) -> tuple[Tensor, Tensor]:
        """Return the position (N, 2) and standard deviation (N,) of posteriors (N, r, c).

        Both are in patches. A posterior can be multimodal, so only its highest mode is averaged.
        """
        posterior = posterior / posterior.sum((1, 2), keepdim=True).clamp(min=1e-30)
        smoothed = _convolve(posterior, torch.ones_like(self._motion_kernel))
        best = smoothed.flatten(1).argmax(1)[:, None, None]
        row, column = best // self._grid[1] + 0.5, best % self._grid[1] + 0.5
        window = posterior * (
            (self._y - row) ** 2 + (self._x - column) ** 2 <= MODE_RADIUS_PATCHES**2
        )
        window = window / window.sum((1, 2), keepdim=True).clamp(min=1e-30)
        x, y = (window * self._x).sum((1, 2)), (window * self._y).sum((1, 2))
        squared = (self._x - x[:, None, None]) ** 2 + (self._y - y[:, None, None]) ** 2
        return torch.stack([x, y], 1), ((posterior * squared).sum((1, 2)) / 2).sqrt()

    def _gaussian_density(self, xy: Tensor, sigma: float) -> Tensor:
        """Evaluate Gaussians (N, r, c) centered at `xy` (N, 2), divided by the uniform density."""
        x, y = xy.T[..., None, None]
        density = gaussian((self._y - y) ** 2, sigma) * gaussian((self._x - x) ** 2, sigma)
        return density * (math.prod(self._grid) / (2 * math.pi * sigma**2))

    def _load_descriptors(self, t: int) -> Tensor:
        """Return the unit-length descriptors (C, r, c) of frame `t`."""
        return F.normalize(self._descriptors[t].float(), dim=0)

    def _sample_descriptors(self, frames: np.ndarray, xy: np.ndarray) -> Tensor:
        """Sample unit-length descriptors (N, C) at processing pixels (N, 2) in frames (N,).

        This runs on the host: it is little work, and a GPU would wait for the rows of each frame.
        """
        grid = torch.from_numpy(2 * xy / (self._patch_size * self._grid[::-1]) - 1).float()
        descriptors = torch.empty(len(xy), self._descriptors.shape[1])
        for t in np.unique(frames).tolist():
            index = np.flatnonzero(frames == t)
            image = F.normalize(self._stored_descriptors[t].float(), dim=0)
            inputs = image[None], grid[index][None, None]
            values = F.grid_sample(*inputs, padding_mode="border", align_corners=False)
            descriptors[index] = values[0, :, 0].T
        return F.normalize(descriptors, dim=1).to(self._device)

    def _match_labels(self, t: int, labels: Tensor) -> Tensor | float:
        """Return (N, r, c) weights: 1 where a patch overlaps the point's mask label, else 0."""
        if self._masks is None:
            return 1.0
        mask, label = self._masks[t], labels[:, None, None]
        matches = (mask == label) | (mask == UNKNOWN_LABEL) | (label == UNKNOWN_LABEL)
        return F.adaptive_max_pool2d(matches.float(), self._grid)

    def _to_device(self, array: np.ndarray) -> Tensor:
        """Convert an array to a tensor on the device, without copying on the CPU."""
        return torch.from_numpy(array).to(self._device)


def _make_sampling_grid(
    flow_graph: FlowGraph, grid: tuple[int, int], t: int, previous: int
) -> np.ndarray:
    """Build the `grid_sample` grid (1, r, c, 2) that warps patches from frame `previous` to `t`."""
    flow = torch.from_numpy(decode_flow(flow_graph.load_pair(t, previous)[0]))
    flow_graph.release()
    motion = F.adaptive_avg_pool2d(flow.movedim(-1, 0), grid).movedim(0, -1).numpy()
    source = normalize(pixel_centers(grid) + rescale(motion, flow_graph.size, grid), grid)
    return source[None]


def _convolve(maps: Tensor, kernel: Tensor) -> Tensor:
    """Convolve maps (N, r, c) with a 3 x 3 kernel, using zero padding."""
    # A depthwise convolution is four times as fast as a batch of N images.
    count = len(maps)
    weight = kernel.expand(count, 1, 3, 3)
    return F.conv2d(maps[None], weight, padding=1, groups=count)[0]
