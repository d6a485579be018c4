"""Preprocessing: compute the frames, masks, descriptors, flow and consistency maps of a video.

This folder is imported as `omni.preprocess`. The entry point is `omni.preprocess.pipeline.prepare`,
which runs the `stages` in order. They write to the run's store, which all later stages read.
"""

import lazy_loader

__getattr__, __dir__, __all__ = lazy_loader.attach_stub(__name__, __file__)
