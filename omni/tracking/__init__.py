"""Predict point tracks from stored optical flow and an optional fitted field.

`predictor.TrackPredictor` runs these steps for each query:

1. `chaining` chains the flows in `flow_graph` through the video.
2. `selection` picks the best candidate in each frame. Candidates come from the flow chains and the
static scene (`reconstruction`).
3. `combination` merges the result, after any `imported` tracks have corrected it, with the track
of the fitted field.
4. `fusion` and `smoothing` fit a spline to the selected positions.
5. `uncertainty` predicts an error ellipse for each position.
6. `corrections` and `pins` apply manual edits.

`dense` tracks every pixel of a frame by interpolating these tracks where the motion is smooth.
`field_tracker` replaces the first five steps by the field alone.
"""
