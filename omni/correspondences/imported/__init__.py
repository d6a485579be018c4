"""The tracks of another tracker, which `omni.correspondences.steps.imported` uses.

`adapters` calls published models, `verification` compares their tracks with optical flow, and
`transfer` estimates the motion of a point between them.
"""
