from .cli.export import export as export
from .cli.export import export_maps as export_maps
from .cli.view import visualize as visualize
from .cluster.api import Cluster as Cluster
from .config import Config as Config
from .config import load_config as load_config
from .correspondences.imported.adapters import CoTrackerAdapter as CoTrackerAdapter
from .correspondences.imported.adapters import TapirAdapter as TapirAdapter
from .errors import OmniError as OmniError
from .field.motion import MotionField as MotionField
from .io.flo import Flow as Flow
from .io.tracks.api import TrackBatch as TrackBatch
from .io.tracks.api import Tracks as Tracks
from .pipeline.loading import load as load
from .pipeline.optimize import fit as fit
from .pipeline.optimize import optimize as optimize
from .pipeline.optimize import track as track
from .pipeline.points import track_points as track_points
from .pipeline.request import Request as Request
from .pipeline.run import Run as Run
from .pipeline.streaming import iter_tracks as iter_tracks

__version__: str
