"""Tracks in the files of other programs: one writer a module, and the table that names them.

A writer takes tracks, their names and the file to write. Libraries that only some people need are
imported when they are used; without them an error names the command that installs them. Other
packages add formats by entry points of the group `omni.tracks`.
"""
