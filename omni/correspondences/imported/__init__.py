"""The tracks of another tracker, which `omni.correspondences.imported.step` uses.

`named` loads the published trackers, and `adapters` gives them omni's conventions, so that
`omni.correspondences.imported.external_tracker` can run them. `conversion` reads tracks from a file instead.
`verification` compares the tracks with optical flow, and `transfer` estimates the motion of a point
between them.
"""
