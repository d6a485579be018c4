"""Measure the kinematics of points and the strain of surfaces.

`measure` works from file to file. `measure_kinematics` computes the same columns from any
`NamedTracks` in a `Plane`, and `compute_strain_maps` the maps of an open run.
"""

import lazy_loader

__getattr__, __dir__, __all__ = lazy_loader.attach_stub(__name__, __file__)
