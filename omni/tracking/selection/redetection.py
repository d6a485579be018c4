"""Lost points found again by what they look like.

A chain that has slid from a leg onto the post before it stays there, and nothing in the flow brings
it back. Yet the point still looks the same, and frames are described patch by patch (see
`omni.preprocess.descriptors`). Where a point is, is a hidden Markov model over the patches: flow
moves it from frame to frame, likeness to the query tells where it may be, and what was tracked
before is evidence as far as it is trusted. The forward-backward algorithm gives the posterior of
every frame from all frames.

Source: L. Rabiner, "A Tutorial on Hidden Markov Models", 1989; on a grid of positions also known as
the histogram filter (Thrun, Burgard and Fox, "Probabilistic Robotics", 2005).

Letters: N points, T frames, C channels, r x c patches.
"""

import math
from dataclasses import dataclass
from functools import lru_cache, partial
from itertools import pairwise

import numpy as np
import torch
import torch.nn.functional as F
from torch import Tensor

from omni.geometry.coords import length, normalize, pixel_centers, rescale
from omni.geometry.robust import gaussian
from omni.runtime.threads import run_in_slices
from omni.storage.codec import decode_flow
from omni.storage.store import UNKNOWN_LABEL, Store
from omni.tracking.flow_graph import FlowGraph
from omni.tracking.selection.candidates import SOURCES
from omni.tracking.selection.network import TRUST_THRESHOLD, Selection

__all__ = ["Redetection"]

HIDDEN = 0.1
"""Probability of being visible below which it is not: what looks like a hidden point is another."""

FOUND_AGAIN = 0.5
"""Factor of the confidence, which was predicted for another position. Without it tracks jump there and
back while they are called visible."""

EXACT = 1.0
"""Patches within which a tracked position is more exact than the descriptors."""

CONTRAST = 0.1
"""Difference in cosine similarity to the query by which a patch is e times as likely."""

JUMP = 3e-4
"""Probability that a point moves to any patch, whatever flow says."""

STEP = 0.5
"""Standard deviation of a motion beside the flow, patches."""

TRACKED = 0.7
"""Standard deviation of a position tracked before, patches."""

NEAR = 2.0
"""Patches around the most likely one whose mean is the position."""

OVERCONFIDENT = 3.0
"""Errors in standard deviations of the posterior, which takes frames for independent evidence."""

KEPT = 4096
"""Steps between adjacent frames whose motion is kept."""

BLOCK = 64
"""Frames whose probabilities are kept at once; those of earlier ones are computed twice."""

AT_ONCE = 2**22
"""Patches of a block's frames and of all points together that a thread works on at once."""

THREAD_BYTES = 16 * AT_ONCE
"""Memory that a thread needs."""


@dataclass
class _Points:
    """N points: where they were tracked `(N, T, 2)` and trusted `(N, T)`, and their queries' frames
    `(N,)`, positions `(N, 2)`, descriptors `(N, C)` and mask labels `(N,)`. Positions in patches.
    """

    xy: Tensor
    confidence: Tensor
    frames: np.ndarray
    query: Tensor
    code: Tensor
    labels: Tensor


class Redetection:
    """Finds the points of a video again.

    Args:
        store: finished preprocessing, with descriptors.
        links: its flows.
        device: where to compute; a GPU holds the descriptors and masks of all frames, some
            megabyte of each.
    """

    def __init__(self, store: Store, links: FlowGraph, device: torch.device):
        assert store.descriptors is not None
        self._links, self._device = links, device
        self._descriptors = self._moved(store.descriptors)
        self._masks = None if store.masks is None else self._moved(store.masks)
        self._grid = rows, columns = store.descriptors.shape[2:]
        self._patch = np.array([store.size[1] / columns, store.size[0] / rows], np.float32)
        self._y = torch.arange(rows, device=device)[:, None] + 0.5
        self._x = torch.arange(columns, device=device) + 0.5
        kernel = torch.exp(-0.5 * (torch.arange(-1, 2, device=device) / STEP) ** 2)
        self._step = kernel[:, None] * kernel / kernel.sum() ** 2
        self._source = lru_cache(KEPT)(partial(_source, links, self._grid, device))

    def correct(self, selected: Selection, frames: np.ndarray, query: np.ndarray) -> None:
        """Replace the positions of points that may be visible, but are not trusted enough to be
        called so, with their sigma, confidence and source, in place.

        Args:
            selected: of N points, processing pixels.
            frames: (N,) query frames.
            query: (N, 2) query positions.
        """
        xy, sigma, confidence, source = (
            selected.xy,
            selected.sigma,
            selected.confidence,
            selected.source,
        )
        replaced = (confidence < TRUST_THRESHOLD) & (selected.visibility > HIDDEN)
        points = np.flatnonzero(replaced.any(1))
        if len(points) == 0:
            return

        def find(rows: slice) -> tuple[np.ndarray, np.ndarray]:
            some = points[rows]
            return self._find(xy[some], confidence[some], frames[some], query[some])

        at_once = max(1, AT_ONCE // (min(xy.shape[1], BLOCK) * math.prod(self._grid)))
        parts = run_in_slices(find, len(points), at_once, THREAD_BYTES)
        found, deviation = (np.concatenate(each) for each in zip(*parts, strict=True))
        replaced[points] &= length((found - xy[points]) / self._patch) > EXACT
        xy[replaced], sigma[replaced] = found[replaced[points]], deviation[replaced[points]]
        confidence[replaced] *= FOUND_AGAIN
        source[replaced, 1], source[replaced, 0] = source[replaced, 0], len(SOURCES)

    @torch.inference_mode()
    def _find(
        self, xy: np.ndarray, confidence: np.ndarray, frames: np.ndarray, query: np.ndarray
    ) -> tuple[np.ndarray, np.ndarray]:
        """Positions (N, T, 2) by all evidence, and their standard deviations (N, T), pixels."""
        code, count = self._at(frames, query), xy.shape[1]
        labels = self._moved(self._links.lookup_labels(frames, query))
        places = self._moved(xy / self._patch), self._moved(query / self._patch)
        points = _Points(places[0], self._moved(confidence), frames, places[1], code, labels)
        uniform = torch.full((len(xy), *self._grid), 1 / math.prod(self._grid), device=code.device)
        blocks = [range(t, min(t + BLOCK, count)) for t in range(0, count, BLOCK)]
        entries = [uniform]
        for block in blocks[:-1]:
            evidence, onwards = self._evidence(points, block), range(block.start, block.stop + 1)
            entries.append(self._messages(entries[-1], evidence, onwards)[block.stop])
        located: list[tuple[Tensor, Tensor]] = []
        back = uniform
        for block, entry in zip(reversed(blocks), reversed(entries), strict=True):
            evidence = self._evidence(points, block)
            ahead = self._messages(entry, evidence, block)
            backwards = range(block.stop - 1, block.start - 2, -1)
            behind = self._messages(back, evidence, backwards)
            located[:0] = [self._located(evidence[t] * ahead[t] * behind[t]) for t in block]
            back = behind[block.start - 1]
        found, sigma = (torch.stack(each, 1).cpu().numpy() for each in zip(*located, strict=True))
        return found * self._patch, OVERCONFIDENT * sigma * self._patch.mean()

    def _evidence(self, points: _Points, times: range) -> dict[int, Tensor]:
        """(N, r, c) likelihood of each patch by what each frame shows, up to a factor."""
        evidence = {}
        for t in times:
            like = torch.einsum("nd,drc->nrc", points.code, self._described(t))
            confidence = points.confidence[:, t, None, None]
            tracked = 1 + confidence * (self._around(points.xy[:, t], TRACKED) - 1)
            evidence[t] = ((like - 1) / CONTRAST).exp() * tracked * self._possible(t, points.labels)
            queried = np.flatnonzero(points.frames == t)
            if len(queried):
                evidence[t][queried] = self._around(points.query[queried], STEP)
        return evidence

    def _messages(
        self, message: Tensor, evidence: dict[int, Tensor], times: range
    ) -> dict[int, Tensor]:
        """(N, r, c) probability of each patch in each of `times`, which ascend or descend, by the
        evidence of all frames before it in that order; `message` is that of the first.
        """
        uniform = 1 / math.prod(self._grid)
        messages = {times[0]: message}
        for before, t in pairwise(times):
            source = self._source(t, before)
            if source is None:
                message = torch.full_like(message, uniform)
            else:
                # All points move alike, as the channels of one image.
                known = (message * evidence[before])[None]
                moved = _filtered(F.grid_sample(known, source, align_corners=False)[0], self._step)
                total = moved.sum((1, 2), keepdim=True).clamp(min=1e-30)
                message = (1 - JUMP) * moved / total + JUMP * uniform
            messages[t] = message
        return messages

    def _located(self, posterior: Tensor) -> tuple[Tensor, Tensor]:
        """Position (N, 2) by a posterior (N, r, c), and its standard deviation (N,), patches.

        The position is the mean around the most likely place: a posterior may have several.
        """
        posterior = posterior / posterior.sum((1, 2), keepdim=True).clamp(min=1e-30)
        around = _filtered(posterior, torch.ones_like(self._step))
        best = around.flatten(1).argmax(1)[:, None, None]
        row, column = best // self._grid[1] + 0.5, best % self._grid[1] + 0.5
        near = posterior * ((self._y - row) ** 2 + (self._x - column) ** 2 <= NEAR**2)
        near = near / near.sum((1, 2), keepdim=True).clamp(min=1e-30)
        x, y = (near * self._x).sum((1, 2)), (near * self._y).sum((1, 2))
        squared = (self._x - x[:, None, None]) ** 2 + (self._y - y[:, None, None]) ** 2
        return torch.stack([x, y], 1), ((posterior * squared).sum((1, 2)) / 2).sqrt()

    def _around(self, xy: Tensor, sigma: float) -> Tensor:
        """(N, r, c) density of points around positions (N, 2), relative to a uniform one."""
        x, y = xy.T[..., None, None]
        density = gaussian((self._y - y) ** 2, sigma) * gaussian((self._x - x) ** 2, sigma)
        return density * (math.prod(self._grid) / (2 * math.pi * sigma**2))

    def _described(self, t: int) -> Tensor:
        """(C, r, c) descriptors of a frame."""
        return F.normalize(self._descriptors[t].float(), dim=0)

    def _at(self, frames: np.ndarray, xy: np.ndarray) -> Tensor:
        """(N, C) descriptors at positions (N, 2) in frames (N,), processing pixels."""
        places = self._moved(2 * xy / (self._patch * self._grid[::-1]) - 1).float()
        found = torch.empty(len(xy), self._descriptors.shape[1], device=self._device)
        for t in np.unique(frames).tolist():
            some = self._moved(np.flatnonzero(frames == t))
            inputs = self._described(t)[None], places[some][None, None]
            values = F.grid_sample(*inputs, padding_mode="border", align_corners=False)
            found[some] = values[0, :, 0].T
        return F.normalize(found, dim=1)

    def _possible(self, t: int, labels: Tensor) -> Tensor | float:
        """(N, r, c) 1 for patches that show some of the object with each point's label, else 0."""
        if self._masks is None:
            return 1.0
        mask, wanted = self._masks[t], labels[:, None, None]
        shown = (mask == wanted) | (mask == UNKNOWN_LABEL) | (wanted == UNKNOWN_LABEL)
        return F.adaptive_max_pool2d(shown.float(), self._grid)

    def _moved(self, array: np.ndarray) -> Tensor:
        """An array on the device; on a CPU the same memory."""
        return torch.from_numpy(array).to(self._device)


def _source(
    links: FlowGraph, grid: tuple[int, int], device: torch.device, t: int, before: int
) -> Tensor | None:
    """Where the patches (r, c) of a frame were in an adjacent one, by flow, as `grid_sample` asks;
    None where no flow is stored, as across a cut.
    """
    if not links.has_pair(t, before):
        return None
    flow = torch.from_numpy(decode_flow(links.load_pair(t, before)[0]))
    links.release()
    motion = F.adaptive_avg_pool2d(flow.movedim(-1, 0), grid).movedim(0, -1).numpy()
    source = normalize(pixel_centers(grid) + rescale(motion, links.size, grid), grid)
    return torch.from_numpy(source[None]).to(device, torch.float32)


def _filtered(maps: Tensor, kernel: Tensor) -> Tensor:
    """Maps (N, r, c) convolved with a kernel (3, 3), zero outside."""
    # As the channels of one image it takes a quarter of the time of N images.
    count = len(maps)
    weight = kernel.expand(count, 1, 3, 3)
    return F.conv2d(maps[None], weight, padding=1, groups=count)[0]
