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

OUTLIER_THRESHOLD_PX = 16.0
"""Error above which a position is an outlier, in pixels at a 256 px short side."""


@torch.no_grad()
def evaluate_held_out(reader: FieldReader, tracks: LongTracks) -> dict[str, float]:
    """Query the field at the start of each track, and compare with its other confident positions.

    Returns:
        The `median` and `mean` error in processing pixels, and the fractions `within_1px`,
        `within_3px`, at a 256 px short side, and `outliers`. Empty if no track has a confident
        position to compare with.
    """
    size = reader.field.size
    query_frames = tracks.compute_weights(size).argmax(1)
    frames = torch.arange(tracks.xy.shape[1])
    is_scored = tracks.is_confident & (frames != query_frames[:, None])
    if not is_scored.any():
        return {}

    device = reader.frames.device
    xy = tracks.xy[torch.arange(len(query_frames)), query_frames].to(device)
    time = query_frames.to(device)
    depth = reader.locate(xy, time)
    seeds = Seeds(xy[:, None], time[:, None], depth[:, None])
    predicted_xy = reader.move(seeds, frames.to(device))[..., :2].cpu()

    error = (predicted_xy - tracks.xy).norm(dim=-1)[is_scored]
    is_outlier = error > OUTLIER_THRESHOLD_PX * tolerance_scale(size)
    return {
        "median": float(error.median()),
        "mean": float(error.mean()),
        "within_1px": float((error < 1).float().mean()),
        "within_3px": float((error < 3 * tolerance_scale(size)).float().mean()),
        "outliers": float(is_outlier.float().mean()),
    }


def read_held_out_errors(checkpoint: Path) -> list[dict[str, float]]:
    """Return the last evaluation of each window that has one, with the index as `window`.

    That of a finished window includes the frames between its key frames. `trend` is the latest
    growth of `within_3px` per step, or 0 if the median error has not fallen with it.
    """
    errors = []
    for state in read_windows(checkpoint):
        if state and state["history"]:
            latest = state["history"][-1] | state.get("held_out", {})
            metrics = {name: value for name, value in latest.items() if name != "step"}
            trend = _measure_trend(state["history"][-2:][0], state["history"][-1])
            errors.append({"window": state["window"], **metrics, "trend": trend})
    return errors


def _measure_trend(before: dict[str, float], after: dict[str, float]) -> float:
    # The median alone would not do: it always falls at the end, with the learning rate.
    if after["median"] >= before["median"]:
        return 0.0
    growth = after.get("within_3px", 0) - before.get("within_3px", 0)
    return growth / max(1, after["step"] - before["step"])
