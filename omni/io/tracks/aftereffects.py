"""Export tracks as After Effects keyframe data, to copy and paste onto a layer.

Exactly four tracks become a Corner Pin effect. Any other number become motion tracker points, with
keyframes only where visible. Keyframes are placed at the source timestamps (`Frame / Units Per
Second`), which may fall between the frames of the composition.
"""

import logging
from collections.abc import Sequence
from pathlib import Path

import numpy as np

from omni.io.tracks.cornerpin import order_corners
from omni.io.tracks.data import TrackData
from omni.io.tracks.metadata import require_integer_frames

__all__ = ["write"]

_CORNER_PARAMETERS = ("Upper Left #2", "Upper Right #3", "Lower Left #4", "Lower Right #5")
"""Parameter names of the Corner Pin effect in After Effects' clipboard format."""

_log = logging.getLogger(__name__)


def write(tracks: TrackData, names: Sequence[str], path: Path) -> None:
    """Write one block of keyframes per track."""
    require_integer_frames(tracks)  # raises for fractional or repeated frames
    timeline = tracks.timeline
    height, width = tracks.size
    rate = timeline.rate
    if np.isnan(rate):
        rate = timeline.playback_fps
        _log.warning(
            "the frame rate of the video is unknown: assuming %g fps; set it with --fps", rate
        )
    header = {"Units Per Second": f"{rate:.7g}", "Source Width": width, "Source Height": height}
    aspect = f"{tracks.raster.pixel_aspect if tracks.raster else 1:.7g}"
    header |= {"Source Pixel Aspect Ratio": aspect, "Comp Pixel Aspect Ratio": aspect}
    order = list(range(len(tracks.tracks)))
    visible = tracks.visible
    tracker = "Motion Trackers\tTracker #1"
    blocks = [f"{tracker}\tTrack Point #{index + 1}\tFeature Center" for index in order]
    if len(order) == 4:
        order, _ = order_corners(tracks)
        blocks = [f"Effects\tCorner Pin #1\t{corner}" for corner in _CORNER_PARAMETERS]
        visible = np.ones_like(visible)
    frames = np.array(
        [f"{frame:.4f}".rstrip("0").rstrip(".") for frame in timeline.time_based_numbers]
    )
    with open(path, "w", encoding="utf-8", newline="\r\n") as file:
        file.write("Adobe After Effects 8.0 Keyframe Data\n\n")
        file.writelines(f"\t{name}\t{value}\n" for name, value in header.items())
        for index, block in zip(order, blocks, strict=True):
            keys = zip(frames[visible[index]], tracks.tracks[index][visible[index]], strict=True)
            file.write(f"\n{block}\n\tFrame\tX pixels\tY pixels\n")
            file.writelines(f"\t{frame}\t{x:.4f}\t{y:.4f}\n" for frame, (x, y) in keys)
        file.write("\nEnd of Keyframe Data\n")
