"""Validate the field on whole tracks that neither its initialization nor its training has seen.

They come from the same tracker and the same optical flow as the training tracks. They therefore
show how well the field generalizes its supervision, not whether that supervision is right.
"""

from pathlib import Path

import torch

from omni.correspondences.long_tracks import LongTracks
from omni.field.loading import read_windows
from omni.field.reader import FieldReader, Seeds
from omni.geometry.coords import tolerance_scale

__all__ = ["evaluate_held_out", "read_held_out_errors"]

METRIC_NAMES = ("median", "mean", "within_1px", "within_3px", "outliers")
"""Names of the values that `evaluate_held_out` returns, in order."""

OUTLIER_THRESHOLD_PX = 16.0
"""Error above which a position is an outlier, in pixels at a 256 px short side."""


@torch.no_grad()
def evaluate_held_out(reader: FieldReader, tracks: LongTracks) -> dict[str, float]:
    """Query the field at the start of each track, and compare with its other confident positions.

    Returns:
        The median and mean error in processing pixels, the fractions within 1 and 3 pixels, and
        the fraction of outliers, by `METRIC_NAMES`. Empty if there is no such position.
    """
    size = reader.field.size
    device = reader.frames.device
    start = tracks.compute_weights(size).argmax(1)
    frames = torch.arange(tracks.xy.shape[1])
    scored = tracks.is_confident & (frames != start[:, None])
    if not scored.any():
        return {}
    xy = tracks.xy[torch.arange(len(start)), start].to(device)
    time = start.to(device)
    seeds = Seeds(*(values[:, None] for values in (xy, time, reader.locate(xy, time))))
    path = reader.move(seeds, frames.to(device))[..., :2].cpu()
    distance = (path - tracks.xy).norm(dim=-1)[scored]
    masks = distance < 1, distance < 3, distance > OUTLIER_THRESHOLD_PX * tolerance_scale(size)
    values = distance.median(), distance.mean(), *(mask.float().mean() for mask in masks)
    return dict(zip(METRIC_NAMES, map(float, values), strict=True))


def read_held_out_errors(checkpoint: Path, key: str) -> list[dict[str, float]]:
    """Return the last evaluation of each window that has one, with the index as `window`."""
    errors = []
    for state in filter(None, read_windows(checkpoint, key)):
        if state["history"]:
            metrics = {
                name: value for name, value in state["history"][-1].items() if name != "step"
            }
            errors.append({"window": state["window"], **metrics})
    return errors
