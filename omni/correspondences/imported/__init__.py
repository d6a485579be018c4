"""The tracks of another tracker, which `omni.correspondences.steps.imported` uses.

`calling` runs a tracker on omni's queries, `named` loads the published ones, and `adapters` gives
them omni's conventions. `conversion` reads tracks from a file instead. `verification` compares the
tracks with optical flow, and `transfer` estimates the motion of a point
between them.
"""
