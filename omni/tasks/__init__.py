"""File-to-file editing, measurement and labeling tasks on top of a run."""
