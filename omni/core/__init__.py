"""Data types shared by all packages: tracks, timelines and records of arrays."""
