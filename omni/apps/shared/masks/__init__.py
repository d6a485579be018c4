"""Select objects, and propagate their masks through a video.

`annotations` turns the user's selection into labels, keeping `logos` in place. It reuses the run's
objects, to which `detail` adds limbs. `video` labels every frame with `propagation`, which takes
coarse masks from SAM 2, or from flow and `motion_cues`, and aligns them with the image by
`refinement`. `outline` grows and feathers masks, and `shadows` adds the objects' shadows to them.
"""
