"""Compare templates with the learned descriptors of a frame.

Shapes: N points, C channels, r x c cells. Positions are in processing pixels, and similarities are
cosines.
"""

from collections.abc import Iterator
from dataclasses import dataclass

import numpy as np
import torch
import torch.nn.functional as F
from torch import Tensor

from omni.correspondences.appearance.products import multiply
from omni.geometry.bilinear import sample_map
from omni.geometry.records import ArrayRecord
from omni.runtime.threads import chunk_slices
from omni.storage.store import Store

__all__ = ["DescriptorMap", "Peaks"]

PEAK_RADIUS_CELLS = 2
"""Distance along each axis within which similar cells belong to one peak."""

TEMPERATURE = 0.05
"""Loss of similarity that reduces a cell's weight in the position of its peak by a factor of e."""

BATCH_SIMILARITIES = 2**21
"""Number of templates times cells that are compared at once."""


@dataclass
class Peaks(ArrayRecord):
    """The best match of each template in one frame.

    Attributes:
        xy: (N, 2) positions.
        spread: (N,) standard deviation per axis of the peak. It is large on edges and plain areas.
        similarity: (N,) height of the peak.
    """

    xy: np.ndarray
    spread: np.ndarray
    similarity: np.ndarray


class DescriptorMap:
    """The learned descriptors of the frame `t`, one of `store.described_frames`, on a device."""

    def __init__(self, store: Store, t: int, device: torch.device | str = "cpu"):
        self._values = torch.from_numpy(store.read_appearance(t)).to(device)
        self._extent = self._values.new_tensor(store.size[::-1])
        self._cell_px = self._extent / self._values.new_tensor(self._values.shape[:0:-1])

    def sample(self, xy: np.ndarray) -> np.ndarray:
        """Return the unit descriptors (N, C) at positions (N, 2)."""
        samples = sample_map(self._values, self._upload(xy) / self._extent)
        return F.normalize(samples, dim=1).cpu().numpy()

    def search(self, templates: np.ndarray) -> Peaks:
        """Find the best match of each of at least one unit template (N, C) in the whole frame."""
        batches = self._correlate(templates)
        return Peaks.concatenate([self._locate_peaks(similarity) for _, similarity in batches])

    def search_elsewhere(self, templates: np.ndarray, xy: np.ndarray) -> np.ndarray:
        """Return the best similarity (N,) of templates (N, C) outside the peaks at `xy` (N, 2)."""
        best = np.empty(len(xy), np.float32)
        for rows, similarity in self._correlate(templates):
            column, row = (self._upload(xy[rows]) / self._cell_px).T
            # Every cell outside of a square lies in a row or in a column that misses the square.
            in_other_rows = _find_distant_maximum(similarity.amax(2), row)
            in_other_columns = _find_distant_maximum(similarity.amax(1), column)
            best[rows] = in_other_rows.maximum(in_other_columns).cpu().numpy()
        return best

    def _correlate(self, templates: np.ndarray) -> Iterator[tuple[slice, Tensor]]:
        """Yield batches of templates with their similarities (n, r, c) to all cells."""
        size = max(1, BATCH_SIMILARITIES // self._values[0].numel())
        cells = self._values.flatten(1).T.contiguous().T  # the layout that `multiply` needs
        for rows in chunk_slices(len(templates), size):
            similarity = multiply(self._upload(templates[rows]), cells)
            yield rows, similarity.unflatten(1, self._values.shape[1:])

    def _locate_peaks(self, similarity: Tensor) -> Peaks:
        """Locate the maxima of similarities (n, r, c) to a fraction of a cell, by a soft argmax."""
        count, height, width = similarity.shape
        points = torch.arange(count, device=similarity.device)
        row = similarity.amax(2).argmax(1)  # much faster than an argmax of all cells
        column = similarity[points, row].argmax(1)

        steps = torch.arange(-PEAK_RADIUS_CELLS, PEAK_RADIUS_CELLS + 1, device=points.device)
        rows = (row[:, None] + steps).clamp(0, height - 1)[:, :, None]
        columns = (column[:, None] + steps).clamp(0, width - 1)[:, None]
        window = similarity[points[:, None, None], rows, columns].flatten(1)
        cells = torch.stack(torch.broadcast_tensors(columns, rows), -1).flatten(1, 2)
        centers = (cells + 0.5) * self._cell_px

        weight = (window / TEMPERATURE).softmax(1)[..., None]
        xy = (weight * centers).sum(1)
        variance = (weight * (centers - xy[:, None]).square()).sum(1).mean(1)
        variance += self._cell_px.prod() / 12  # that of a uniform position within one cell
        return Peaks(*(values.cpu().numpy() for values in (xy, variance.sqrt(), window.amax(1))))

    def _upload(self, values: np.ndarray) -> Tensor:
        return torch.tensor(values, dtype=torch.float32, device=self._values.device)


def _find_distant_maximum(profiles: Tensor, peak: Tensor) -> Tensor:
    """Return the maxima (N,) of profiles (N, K) outside of peaks at positions (N,), in cells."""
    cells = torch.arange(profiles.shape[1], device=peak.device)
    is_near = (cells - peak.floor()[:, None]).abs() <= PEAK_RADIUS_CELLS
    return profiles.masked_fill(is_near, -1).amax(1)
