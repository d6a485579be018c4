"""Split a video into RGBA objects and a clean background.

`writing` removes the objects to get the background, and separates them from it by `matting`. Their
order comes from `depth_order`, and their canonical images from `object_surfaces`.
"""

import lazy_loader

__getattr__, __dir__, __all__ = lazy_loader.attach_stub(__name__, __file__)
