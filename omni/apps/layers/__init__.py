"""Split a video into RGBA objects and a clean background.

`writing` mattes the objects, removes them to get the background, and solves the colors of both by
`separation`. Their order comes from `depth_order`, and canonical images from `object_surfaces`.
"""

import lazy_loader

__getattr__, __dir__, __all__ = lazy_loader.attach_stub(__name__, __file__)
