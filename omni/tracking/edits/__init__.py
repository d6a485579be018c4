"""Manual corrections of tracks, and the explanations that guide them.

`log` keeps the history of a run's edits. `stored` says what each one meant: a track by its name or
its point, and frames of the source video (`frames`). `placement` turns these into the `edit`s of
the run's present frames and `saved_queries`, after `splits` has divided them among the halves of
split tracks. `identity` matches them with queries, and `held` records them in files of tracks.

`predictor` wraps a predictor with the edits of `corrections`. `pins` leads a track through its
pins, and `control_points` makes the warps of paint, masks and motion vectors follow that track.
`reuse` finds what the run has already computed. `explanation` shows the viewer how a track came
about.
"""
