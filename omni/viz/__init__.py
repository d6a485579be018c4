"""Visualisation: track overlays, pictures of flow and depth, TensorBoard."""
