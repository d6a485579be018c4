"""Dense long-range motion for every pixel of a video.

    tracks = omni.track_points(video, [[0, 120.5, 80.5]])  # queries (t, y, x) in pixels

    run = omni.optimize("video.mp4")  # keeps its work, which omni.load("runs/video") reopens
    dense = run.dense(frame=0, stride=4)
    flow, visible = run.flow(0, 20)

The public names of a package are listed in its `__init__.pyi`. They are imported on first use, so
that `import omni` and `omni --help` do not load torch.
"""

import lazy_loader

from omni._checkout import register_sibling_packages
from omni._namespace import SharedPath
from omni.runtime.opencv import explain_opencv_errors

__version__ = "0.3.0"

register_sibling_packages()
__path__ = SharedPath(__name__, __path__)

__getattr__, __dir__, __all__ = lazy_loader.attach_stub(__name__, __file__)
__getattr__ = explain_opencv_errors()(__getattr__)
