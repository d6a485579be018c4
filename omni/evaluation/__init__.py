"""Evaluation of tracks: datasets, ground truth, metrics, baselines and synthetic clips."""
