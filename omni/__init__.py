"""Dense long-range motion for every pixel of a video.

    run = omni.optimize("video.mp4")           # or omni.load("runs/video")
    tracks = run.tracks([[0, 120.5, 80.5]])    # queries (t, y, x) in pixels of the video
    dense = run.dense(frame=0, stride=4)

Public names are imported on first use, so that `import omni` and `omni --help` do not load torch.
"""

import importlib

from omni._checkout import register_sibling_packages

__version__ = "0.1.0"

register_sibling_packages()

_DEFINING_MODULES = {
    "Config": "config",
    "MotionField": "field.motion",
    "OmniError": "errors",
    "Run": "pipeline.run",
    "Tracks": "io.tracks.api",
    "export": "pipeline.exports",
    "export_layers": "tasks.layers",
    "fit": "pipeline.stages",
    "load": "pipeline.loading",
    "load_config": "config",
    "optimize": "pipeline.stages",
    "track": "pipeline.stages",
    "visualize": "pipeline.previews",
}

__all__ = ["__version__", *_DEFINING_MODULES]


def __getattr__(name: str) -> object:
    if name not in _DEFINING_MODULES:
        raise AttributeError(f"module 'omni' has no attribute {name!r}")
    return getattr(importlib.import_module(f"omni.{_DEFINING_MODULES[name]}"), name)
