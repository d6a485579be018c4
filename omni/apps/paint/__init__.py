"""Propagate paint from painted frames to the whole video.

`painted_frames` turns images into paint layers, with `difference` for edited copies of a frame.
`surfaces` tracks a `mesh` on each surface under the paint, `surface_warp` decides where it is
visible, and `painting` renders the frames. `command` does so for files, `preview` for the viewer.
"""

import lazy_loader

__getattr__, __dir__, __all__ = lazy_loader.attach_stub(__name__, __file__)
