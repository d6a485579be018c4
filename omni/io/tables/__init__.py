"""The reader and the writer of all text tables."""
