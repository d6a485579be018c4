"""Preprocessing: compute the frames, masks, descriptors, flow and consistency maps of a video.

This folder is imported as `omni.preprocess`. It holds the algorithms, which the stages in
`omni.pipeline.stages` call. These write to the run's store, which all later stages read.
"""

import lazy_loader

__getattr__, __dir__, __all__ = lazy_loader.attach_stub(__name__, __file__)
