"""Obtain the tracks of another tracker, and combine them with the tracks from optical flow.

`named` loads the published trackers, and `adapters` gives them omni's conventions, so that
`external_tracker` can run them on its `queries`. `conversion` reads tracks from a file instead.
`verification` compares the tracks with optical flow, `regression` estimates the motion of a point
between them, and `step` combines this estimate with the point's own track.
"""
