"""Select objects, and propagate their masks through a video.

`annotations` turns the user's selection into labels, keeping `logos` in place. `video` labels every
frame with `propagation`, which takes coarse masks from SAM 2, or from flow and `motion_cues`, and
aligns them with the image by `refinement`. `shadows` extends labels to the objects' shadows.
"""
