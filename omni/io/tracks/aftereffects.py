"""Keyframe data that After Effects takes from the clipboard: copy the text, select a layer, paste.

Four tracks are a Corner Pin; others are the points of a motion tracker. Hidden positions have no
key. Keys lie at the frames' own times, `Frame / Units Per Second`, which may be between frames of
the composition.
"""

import logging
from collections.abc import Sequence
from pathlib import Path

import numpy as np

from omni.core.tracks import TrackData
from omni.io.tracks.cornerpin import order_corners
from omni.io.tracks.metadata import require_integer_frames

__all__ = ["write"]

_CORNERS = ("Upper Left #2", "Upper Right #3", "Lower Left #4", "Lower Right #5")
"""Parameters of the effect as After Effects itself copies them."""

_log = logging.getLogger(__name__)


def write(tracks: TrackData, names: Sequence[str], path: Path) -> None:
    """One block for each track."""
    require_integer_frames(tracks)  # refuses times between frames
    timeline, (height, width) = tracks.timeline, tracks.size
    rate = timeline.rate
    if np.isnan(rate):
        rate = timeline.playback_fps
        _log.warning("the footage does not say its frame rate: %g is written; --fps gives it", rate)
    head = {"Units Per Second": f"{rate:.7g}", "Source Width": width, "Source Height": height}
    head |= {"Source Pixel Aspect Ratio": 1, "Comp Pixel Aspect Ratio": 1}
    order, shown = list(range(len(names))), tracks.visible
    tracker = "Motion Trackers\tTracker #1"
    blocks = [f"{tracker}\tTrack Point #{index + 1}\tFeature Center" for index in order]
    if len(names) == 4:
        order, _ = order_corners(tracks)
        blocks = [f"Effects\tCorner Pin #1\t{corner}" for corner in _CORNERS]
        shown = np.ones_like(shown)
    frames = np.array(
        [f"{frame:.4f}".rstrip("0").rstrip(".") for frame in timeline.time_based_numbers]
    )
    with open(path, "w", encoding="utf-8", newline="\r\n") as file:
        file.write("Adobe After Effects 8.0 Keyframe Data\n\n")
        file.writelines(f"\t{name}\t{value}\n" for name, value in head.items())
        for index, block in zip(order, blocks, strict=True):
            keys = zip(frames[shown[index]], tracks.tracks[index][shown[index]], strict=True)
            file.write(f"\n{block}\n\tFrame\tX pixels\tY pixels\n")
            file.writelines(f"\t{frame}\t{x:.4f}\t{y:.4f}\n" for frame, (x, y) in keys)
        file.write("\nEnd of Keyframe Data\n")
