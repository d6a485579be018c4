"""Estimate the reliability of optical flow without ground truth.

`cycle` checks forward-backward consistency, `appearance` compares features, `replacement` replaces
unreliable flow, and `sigma` models the standard deviation of the flow error.
"""
