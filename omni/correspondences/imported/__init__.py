"""The tracks of another tracker, which `omni.correspondences.steps.imported` uses.

`named` loads published models, `adapters` calls them, `verification` compares their tracks with
optical flow, and `transfer` estimates the motion of a point between them.
"""
