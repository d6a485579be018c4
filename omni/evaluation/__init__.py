"""Evaluation of tracks: datasets, ground truth, metrics, baselines and an example clip."""
