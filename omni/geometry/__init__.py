"""Coordinates, transforms, splines, covariances and robust kernels."""
