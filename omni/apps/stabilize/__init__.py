"""Stabilize a video on its background, an object or points.

`estimate_transforms` fits `Transforms` to tracks, which can be smoothed and cropped, and
`stabilize_frames` renders them. `stabilize` does all of this from file to file.
"""

import lazy_loader

__getattr__, __dir__, __all__ = lazy_loader.attach_stub(__name__, __file__)
