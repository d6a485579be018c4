"""omni: the motion of every pixel, through the whole video.

    run = omni.optimize("video.mp4")                  # or omni.load("runs/video")
    tracks = run.tracks([[0, 120.5, 80.5]])           # (t, y, x), raster pixels of the video
    everything = run.dense(frame=0, stride=4)
    between = run.at(3.5)

Names are imported on first use, so that `import omni` and `omni --help` need no torch.
"""

import importlib
from pathlib import Path

__version__ = "0.1.0"

if not (Path(__file__).parent / "preprocess").is_dir():
    # In a checkout `omni.preprocess` and `omni.configs` lie beside this folder, in a wheel inside.
    __path__.append(str(Path(__file__).parents[1]))

_HOMES = {
    "Config": "config",
    "OmniError": "errors",
    "Run": "pipeline.run",
    "Tracks": "core.tracks",
    "export": "pipeline.exports",
    "fit": "pipeline.stages",
    "load": "pipeline.run",
    "load_config": "config",
    "optimize": "pipeline.stages",
    "track": "pipeline.stages",
    "visualize": "pipeline.previews",
}

__all__ = ["__version__", *_HOMES]


def __getattr__(name: str) -> object:
    if name not in _HOMES:
        raise AttributeError(f"module 'omni' has no attribute {name!r}")
    return getattr(importlib.import_module(f"omni.{_HOMES[name]}"), name)
