"""Compute the long tracks from optical flow. They supervise the field and answer every query.

`tracker.FlowTracker` takes each point through these steps:

1. `flow` chains the stored flows through a window of the video.
2. `selection` chooses by `colors` between this chain and the reprojection of the static scene,
   which `scene` reconstructs.
3. Implementations of `interface.Step` refine the track: `cutouts` tracks the point in the cutout
   of its object, and `rigid` carries it where it is lost.
4. `checks` gathers the evidence of `membership` and `contradiction` against these positions, and
   `verdict` turns it into their visibility.
5. `imported.step` uses the tracks of another tracker, to which that evidence does not apply.
6. `smoothing` fits a spline to the positions.

Each position records one of the `sources`, whose traits tell later steps how far to trust it.

`passes` continues such tracks through a whole shot, from the points that `seeding` chooses.
`redetection` finds lost points again, by a model of their `appearance`. All of this happens in the
key frames, and `filling` adds the frames between them. The result is a `long_tracks.LongTracks`,
from which `supervision` selects the training data of the field.
"""

import lazy_loader

__getattr__, __dir__, __all__ = lazy_loader.attach_stub(__name__, __file__)
