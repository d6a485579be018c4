"""Measurements: lengths, speeds, angles and strain, with their standard errors, from tracks.

    pixels -> a plane with a scale -> filtered positions -> speeds, distances, angles, frequencies
    pictures, and where their points lie -> displacements to a hundredth of a pixel -> strain

May import `omni.errors` and `omni.maths` alone: arrays go in and come out.
"""

from omni.measurement.correlation import Correlation
from omni.measurement.deformation import Strain, Tensor, slopes, strain, window_radius
from omni.measurement.filtering import MIN_SEGMENT_FRAMES, check_cutoff
from omni.measurement.kinematics import Points, check_names, measure
from omni.measurement.plane import Plane

__all__ = [
    "MIN_SEGMENT_FRAMES",
    "Correlation",
    "Plane",
    "Points",
    "Strain",
    "Tensor",
    "check_cutoff",
    "check_names",
    "measure",
    "slopes",
    "strain",
    "window_radius",
]
