"""Fit the field of one window to its long tracks, optical flow and colors.

`trainer` starts from the field of `initialization`, and both train with the loop of `loop`. In each
step, `sampling` draws rays with the hard example mining of `mining`, `objective` renders them and
evaluates the terms of `losses`, and `update` applies the gradient. `held_out` validates the result.

A new loss needs a function in `losses`, an entry in `objective.compute_losses`, and a `Term` of the
same name in `omni.config.LossConfig`.
"""
