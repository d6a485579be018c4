"""Warn about the keyframes that an export to a compositing program lacks, or only guesses."""

import logging
from dataclasses import replace

import numpy as np

from omni.geometry.timeline import Timeline
from omni.io.tracks.data import TrackData
from omni.io.tracks.gaps import describe_gaps, find_believed
from omni.io.tracks.naming import list_track_names

__all__ = ["warn_about_keyframes"]

log = logging.getLogger(__name__)

_AT_HIDDEN_POSITIONS = {
    "nuke": "no keys",
    "equalizer": "no keys",
    "aftereffects": "no keys",
    "blender": "disabled markers",
    "cornerpin": "guessed keys",
}
"""How each compositing format stores a frame in which a point is not visible."""

_TIME_BASED_FORMATS = ("aftereffects", "blender")
"""Formats that number the frames by their timestamps."""


def warn_about_keyframes(
    format: str, predicted: TrackData, visible: np.ndarray, numbering: Timeline
) -> None:
    """Name the tracks and frames that omni does not believe, if the format is for compositing.

    Args:
        format: Name of the format.
        predicted: N tracks at T times, before any threshold or conversion.
        visible: (N, T) mask of the positions that were written as visible.
        numbering: Timeline that the writer received.
    """
    if format == "aftereffects" and len(visible) == 4:
        outcome = _AT_HIDDEN_POSITIONS["cornerpin"]  # four tracks become one
    elif format in _AT_HIDDEN_POSITIONS:
        outcome = _AT_HIDDEN_POSITIONS[format]
    else:
        return
    believed = visible & find_believed(predicted)
    if believed.all():
        return
    if format in _TIME_BASED_FORMATS:
        numbering = replace(numbering, numbers=numbering.time_based_numbers)
    gaps = {outcome: ~visible, "doubtful keys": visible & ~believed}
    log.warning(
        "omni does not believe every position of %d of %d tracks (frames as in the file):%s",
        (~believed).any(1).sum(),
        len(believed),
        describe_gaps(predicted, list_track_names(predicted), gaps, numbering),
    )
