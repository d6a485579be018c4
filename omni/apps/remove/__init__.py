"""Remove objects from a video.

`arrays` works on masks in memory, and `command` from file to file. The method, which layer export
uses too, is in `omni.apps.shared.inpainting`.
"""

import lazy_loader

__getattr__, __dir__, __all__ = lazy_loader.attach_stub(__name__, __file__)
