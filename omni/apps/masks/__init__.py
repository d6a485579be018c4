"""Compute object masks for every frame.

`propagation` extends given masks, optionally with soft mattes, and `preview` does so for the
viewer. `segmentation` writes the moving objects.
"""

import lazy_loader

__getattr__, __dir__, __all__ = lazy_loader.attach_stub(__name__, __file__)
