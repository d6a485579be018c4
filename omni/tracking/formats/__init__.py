"""Tracks in the files of other programs: one writer a module, and the table that names them.

A writer takes tracks, their names and the file to write. Libraries that only some people need are
imported when they are used; without them an error names the command that installs them. Other
packages add formats by entry points of the group `omni.tracks`.

May import the modules of `omni.tracking` that `tracks` may import.
"""

from omni.tracking.formats.cornerpin import corner_pin
from omni.tracking.formats.facts import rows
from omni.tracking.formats.queries import read_queries
from omni.tracking.formats.table import (
    FORMATS,
    check_replaceable,
    chosen_format,
    save_tracks,
    track_names,
)

__all__ = [
    "FORMATS",
    "check_replaceable",
    "chosen_format",
    "corner_pin",
    "read_queries",
    "rows",
    "save_tracks",
    "track_names",
]
