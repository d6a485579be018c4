"""Track points with optical flow alone. These long tracks supervise the field.

`tracker.FlowTracker` takes each query through these steps:

1. `flow` chains the stored flows through the video, from the query and from its neighbors.
2. `selection` picks a position in each frame among these chains and the reprojections of the static
   scene, which `scene` reconstructs.
3. `steps` refine the track, both through `interface.Step`: by the cutout of its object, and by the
   tracks that were `imported` from another tracker.
4. `smoothing` fits a spline to the positions.
5. `redetection` links a lost track to a new one, which `matching` has found.

`segments` continues such tracks through a whole shot, from the points that `seeding` chooses.
"""

import lazy_loader

__getattr__, __dir__, __all__ = lazy_loader.attach_stub(__name__, __file__)
