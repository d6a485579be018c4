"""Processing of many videos, locally or on a cluster."""
