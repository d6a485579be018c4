"""Coordinates, regions, timelines and queries, and the geometry that all stages share."""
