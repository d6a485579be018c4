"""Transfer the named points of a run to other videos and to DeepLabCut.

`find_points` locates them in another video by their appearance, which `save_points` can store.
`label_frames` writes them as training data, and `track_named_points` returns their tracks.
"""

import lazy_loader

__getattr__, __dir__, __all__ = lazy_loader.attach_stub(__name__, __file__)
