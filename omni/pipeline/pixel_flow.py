"""Compute the flow between any two frames from dense tracks."""

from collections.abc import Iterator, Sequence

import numpy as np

from omni.geometry.region import Region
from omni.io.flo import Flow
from omni.runtime.progress import progress_bar
from omni.runtime.threads import chunk_slices
from omni.tracking.edits.predictor import CorrectedPredictor

__all__ = ["compute_flows"]

_MAX_VECTORS = 1 << 27
"""Number of flow vectors, 9 bytes each, that are held at once. More targets take another pass."""

_PIXELS_PER_BATCH = 1 << 14


def compute_flows(
    predictor: CorrectedPredictor, region: Region, source: float, targets: Sequence[float]
) -> Iterator[Flow]:
    """Yield the flow from the frame `source`, whose pixels `predictor` tracks, to each target."""
    points = region.grid_queries(source, 1)
    groups = list(chunk_slices(len(targets), max(1, _MAX_VECTORS // len(points))))
    with progress_bar("flow", len(groups) * len(points), unit="pixels") as bar:
        for group in groups:
            times = np.array(targets[group], np.float64)
            flow = np.empty((len(times), len(points), 2), np.float32)
            visible = np.empty(flow.shape[:2], bool)
            for rows in chunk_slices(len(points), _PIXELS_PER_BATCH):
                tracks = predictor.tracks(points[rows], times, bar.update)
                flow[:, rows] = tracks.tracks.swapaxes(0, 1) - points[rows, :0:-1]
                visible[:, rows] = tracks.visible.T
            for vectors, flags in zip(flow, visible, strict=True):
                yield Flow(
                    region.paste(vectors.reshape(*region.extent, 2), np.nan),
                    region.paste(flags.reshape(region.extent)),
                )
