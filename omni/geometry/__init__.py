"""Coordinates, regions, timelines and tracks, and the geometry that all stages share."""
