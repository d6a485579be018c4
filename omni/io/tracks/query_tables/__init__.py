"""Read query points from the text tables of users, napari, ImageJ, TrackMate and omni."""
