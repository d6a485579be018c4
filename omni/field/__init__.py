"""The OmniMotion field of a video and its test-time optimization.

`model` holds the bijections, the canonical volume and volume rendering. The other modules sample
correspondences, compute the losses and run the training loop.
"""
