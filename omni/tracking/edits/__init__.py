"""Manual corrections of tracks, and the explanations that guide them.

`predictor` wraps a predictor with the edits of `corrections`. `pins` leads a track through its
pins, and `pin_influence` moves its surroundings along. `explanation` reports how a track came
about.
"""
