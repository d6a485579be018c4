"""Visualization of tracks, flow, depth and measurements, and TensorBoard logging."""
