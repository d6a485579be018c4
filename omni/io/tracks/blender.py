"""A Python script for Blender's text editor, which has no importer for tracks.

Open the clip in the movie clip editor, then run the script: it adds the tracks to that clip, or to
the only one there is. Frames count from 1.
"""

import json
from collections.abc import Sequence
from pathlib import Path

import numpy as np

from omni.core.tracks import TrackData
from omni.io.tracks.metadata import format_metadata, require_integer_frames

__all__ = ["write"]

_SCRIPT = '''"""Tracks by omni: run this in Blender with the clip open in the movie clip editor."""

import json

import bpy


def open_clip():
    for area in bpy.context.screen.areas if bpy.context.screen else ():
        if area.type == "CLIP_EDITOR" and area.spaces.active.clip:
            return area.spaces.active.clip
    (clip,) = bpy.data.movieclips  # open the clip in the movie clip editor first
    return clip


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


def write(tracks: TrackData, names: Sequence[str], path: Path) -> None:
    """Places are shares of the frame from its bottom left corner."""
    require_integer_frames(tracks)  # refuses times between frames
    # Blender looks for a frame of a video by its time (anim_movie.cc), and holds one marker each.
    numbers, shown = np.unique(
        np.rint(tracks.timeline.time_based_numbers).astype(int), return_index=True
    )
    tracks = tracks.select_times(shown)
    (height, width), numbers = tracks.size, numbers.tolist()
    places = (tracks.tracks / (width, height)).astype(np.float64)
    places[..., 1] = 1 - places[..., 1]
    begin, end = _SCRIPT.split("%s")
    with open(path, "w", encoding="utf-8", newline="\n") as file:
        file.write(f"# {format_metadata(tracks)}\n{begin}[")
        for index, name in enumerate(names):
            hidden = (~tracks.visible[index]).astype(int).tolist()
            one = [name, numbers, places[index].round(7).tolist(), hidden]
            file.write(",\n" * bool(index) + json.dumps(one))
        file.write(f"]{end}")
