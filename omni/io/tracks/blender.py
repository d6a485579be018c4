"""Export tracks as a Python script for Blender, which has no track importer.

Run the script in Blender's text editor. It adds the tracks to the clip that is open in the movie
clip editor, or to the only loaded clip. Frames are numbered from 1.
"""

import json
from collections.abc import Sequence
from pathlib import Path

import numpy as np

from omni.io.tracks.data import TrackData
from omni.io.tracks.metadata import format_metadata, require_integer_frames
from omni.io.tracks.naming import adapt_names

__all__ = ["write"]

_MAX_NAME_BYTES = 63
"""Blender cuts a track's name after this many bytes of UTF-8."""

_SCRIPT = '''"""Tracks by omni: run this in Blender with the clip open in the movie clip editor."""

import json

import bpy


def open_clip():
    for area in bpy.context.screen.areas if bpy.context.screen else ():
        if area.type == "CLIP_EDITOR" and area.spaces.active.clip:
            return area.spaces.active.clip
    if len(bpy.data.movieclips) != 1:
        raise RuntimeError("open the clip in the Movie Clip Editor, and run this script again")
    return bpy.data.movieclips[0]


def add(clip, name, frames, places, hidden):
    track = clip.tracking.tracks.new(name=name, frame=frames[0])
    for frame, place, mute in zip(frames, places, hidden):
        marker = track.markers.insert_frame(frame, co=place)
        marker.mute = bool(mute)


TRACKS = json.loads(r"""
%s
""")
clip = open_clip()
for track in TRACKS:
    add(clip, *track)
'''
"""Template of the exported script, in which `%s` stands for the tracks."""


def write(tracks: TrackData, names: Sequence[str], path: Path) -> None:
    """Write the script, with positions normalized to [0, 1] from the bottom-left corner."""
    require_integer_frames(tracks)  # raises for fractional or repeated frames
    # Blender locates video frames by timestamp (anim_movie.cc) and allows one marker per frame.
    numbers, time_indices = np.unique(
        np.rint(tracks.timeline.time_based_numbers).astype(int), return_index=True
    )
    tracks = tracks.select_times(time_indices)
    height, width = tracks.size
    numbers = numbers.tolist()
    normalized_xy = (tracks.tracks / (width, height)).astype(np.float64)
    normalized_xy[..., 1] = 1 - normalized_xy[..., 1]
    prefix, suffix = _SCRIPT.split("%s")
    with open(path, "w", encoding="utf-8", newline="\n") as file:
        file.write(f"# {format_metadata(tracks)}\n{prefix}[")
        for index, name in enumerate(adapt_names(names, max_bytes=_MAX_NAME_BYTES)):
            muted = (~tracks.visible[index]).astype(int).tolist()
            record = [name, numbers, normalized_xy[index].round(7).tolist(), muted]
            if index:
                file.write(",\n")
            file.write(json.dumps(record))
        file.write(f"]{suffix}")
