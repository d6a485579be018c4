"""Compute the flow between any two frames from dense tracks."""

from collections.abc import Iterator, Sequence

import numpy as np

from omni.geometry.region import Region
from omni.io.flo import Flow
from omni.runtime.progress import Progress, progress_bar
from omni.runtime.threads import chunk_slices
from omni.tracking.edits.predictor import CorrectedPredictor

__all__ = ["iter_pixel_flows"]

_MAX_VECTORS = 1 << 27
"""Number of flow vectors, 9 bytes each, that are held at once. More targets take another pass."""

_MAX_CORRECTED_POSITIONS = 1 << 22
"""Number of positions to which manual corrections are applied at once."""


def iter_pixel_flows(
    predictor: CorrectedPredictor, region: Region, source: float, targets: Sequence[float]
) -> Iterator[Flow]:
    """Track every pixel of one frame, and yield its flow to each target.

    Args:
        predictor: Predictor for the pixels of the source frame.
        region: Processed region. Pixels outside it have NaN vectors and are not visible.
        source: Time at which the flows start, in frames.
        targets: Times at which the flows end, in frames.

    Yields:
        For each target, (H, W, 2) vectors in original pixels with their (H, W) visibility flags.
    """
    points = region.grid_queries(source, stride=1)
    source_xy = points[:, :0:-1]
    targets_per_pass = max(1, _MAX_VECTORS // len(points))
    groups = list(chunk_slices(len(targets), targets_per_pass))

    with progress_bar("flow", len(groups) * len(points), unit="pixels") as bar:
        for group in groups:
            times = np.array(targets[group], np.float64)
            flow = np.empty((len(times), len(points), 2), np.float32)
            visible = np.empty(flow.shape[:2], bool)
            for rows, columns, xy, flags in _track_pixels(predictor, points, times, bar.update):
                flow[columns, rows] = xy.swapaxes(0, 1) - source_xy[rows]
                visible[columns, rows] = flags.T

            for vectors, flags in zip(flow, visible, strict=True):
                yield Flow(
                    region.paste(vectors.reshape(*region.extent, 2), fill_value=np.nan),
                    region.paste(flags.reshape(region.extent)),
                )


def _track_pixels(
    predictor: CorrectedPredictor, points: np.ndarray, times: np.ndarray, progress: Progress
) -> Iterator[tuple[slice, np.ndarray | slice, np.ndarray, np.ndarray]]:
    """Yield rows of points (N, 3) and columns of times (M,), with their positions and flags."""
    if predictor.corrections.edits:  # they need every frame of a track at once
        size = max(1, _MAX_CORRECTED_POSITIONS // predictor.uncorrected.store.num_frames)
        for rows in chunk_slices(len(points), size):
            tracks = predictor.tracks(points[rows], times, progress)
            yield rows, slice(None), tracks.tracks, tracks.visible
        return
    blocks = predictor.uncorrected.plan(points, times)
    for index, estimate in predictor.uncorrected.compute(points, times, blocks, progress):
        xy, visible = predictor.uncorrected.to_arrays(estimate, ("tracks", "visible")).values()
        yield blocks[index].rows, blocks[index].columns, xy, visible
