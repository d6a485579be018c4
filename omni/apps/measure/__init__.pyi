from .kinematics import NamedTracks as NamedTracks
from .kinematics import measure_kinematics as measure_kinematics
from .kinematics_task import measure_points as measure_points
from .plane import Plane as Plane
from .strain_task import compute_strain_maps as compute_strain_maps
from .strain_task import measure_strain as measure_strain
