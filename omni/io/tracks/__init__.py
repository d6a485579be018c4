"""Tracks and their file formats: one writer per module, and a registry that selects among them.

Every writer has the signature `write(tracks, names, path)`. Writers are imported on first use, so
their libraries are optional. Other packages can add formats through the `omni.tracks` entry point
group.
"""
