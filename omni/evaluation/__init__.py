"""How good tracks are: ground truth, metrics, and baselines on the same flows."""
