from .command import measure as measure
from .kinematics import NamedTracks as NamedTracks
from .kinematics import measure_kinematics as measure_kinematics
from .plane import Plane as Plane
from .strain_task import compute_strain_maps as compute_strain_maps
