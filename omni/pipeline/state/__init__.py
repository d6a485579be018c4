"""The state of a run folder: its settings, its stages' status, long tracks and edit log."""
