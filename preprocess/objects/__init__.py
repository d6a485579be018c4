"""Segmentation of moving objects, and cutouts that show each without its background."""
