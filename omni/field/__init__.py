"""The field of one video and its fit: what is optimised, from what, by which losses.

`model/` holds bijections, canonical volume and rendering; the modules beside it sample
correspondences, compare them with the model and run the optimisation. May import `omni.maths`,
`omni.config`, `omni.storage.store` and `omni.system`; does not depend on `omni.tracking`.
"""
