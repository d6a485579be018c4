"""Manual corrections of tracks, and the explanations that guide them.

`predictor` wraps a predictor with the edits of `corrections`. `pins` leads a track through its
pins, and `control_points` makes the warps of paint, masks and motion vectors follow that track.
`log` stores each `edit` with its history, and `identity` finds its track. `explanation` shows the
viewer how a track came about.
"""
