"""Dense long-range motion for every pixel of a video.

    tracks = omni.track_points(video, [[0, 120.5, 80.5]])  # queries (t, y, x) in pixels

    run = omni.optimize("video.mp4")  # keeps its work, which omni.load("runs/video") reopens
    dense = run.dense(frame=0, stride=4)
    flow, visible = run.flow(0, 20)

Public names are imported on first use, so that `import omni` and `omni --help` do not load torch.
"""

import importlib
from typing import TYPE_CHECKING

from omni._checkout import register_sibling_packages

__version__ = "0.1.0"

register_sibling_packages()

if TYPE_CHECKING:
    from omni.batch.cluster import Cluster
    from omni.config import Config, load_config
    from omni.errors import OmniError
    from omni.field.motion import MotionField
    from omni.io.flo import Flow
    from omni.io.tracks.api import Tracks
    from omni.pipeline.exports import export, export_maps
    from omni.pipeline.loading import load
    from omni.pipeline.points import track_points
    from omni.pipeline.previews import visualize
    from omni.pipeline.run import Run
    from omni.pipeline.stages import fit, optimize, track
    from omni.pretrained.point_trackers import CoTrackerAdapter, TapirAdapter
    from omni.tasks.layers import export_layers

_DEFINING_MODULES = {
    "Cluster": "batch.cluster",
    "CoTrackerAdapter": "pretrained.point_trackers",
    "Config": "config",
    "Flow": "io.flo",
    "MotionField": "field.motion",
    "OmniError": "errors",
    "Run": "pipeline.run",
    "TapirAdapter": "pretrained.point_trackers",
    "Tracks": "io.tracks.api",
    "export": "pipeline.exports",
    "export_layers": "tasks.layers",
    "export_maps": "pipeline.exports",
    "fit": "pipeline.stages",
    "load": "pipeline.loading",
    "load_config": "config",
    "optimize": "pipeline.stages",
    "track": "pipeline.stages",
    "track_points": "pipeline.points",
    "visualize": "pipeline.previews",
}

__all__ = [
    "Cluster",
    "CoTrackerAdapter",
    "Config",
    "Flow",
    "MotionField",
    "OmniError",
    "Run",
    "TapirAdapter",
    "Tracks",
    "__version__",
    "export",
    "export_layers",
    "export_maps",
    "fit",
    "load",
    "load_config",
    "optimize",
    "track",
    "track_points",
    "visualize",
]


def __dir__() -> list[str]:
    return sorted(__all__)


if not TYPE_CHECKING:  # otherwise type checkers would accept any misspelled name

    def __getattr__(name: str) -> object:
        if name not in _DEFINING_MODULES:
            raise AttributeError(f"module 'omni' has no attribute {name!r}")
        return getattr(importlib.import_module(f"omni.{_DEFINING_MODULES[name]}"), name)
