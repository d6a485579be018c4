"""The run folder on disk: its layout, arrays, resumable stages and lock."""
