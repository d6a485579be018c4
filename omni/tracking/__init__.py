"""Predict the track of any query from the long tracks and, after a fit, the field.

Start with `steps`, which lists the steps of a query. They are implemented in `trackers`,
`refinement`, `small_objects`, `extrapolation`, `ambiguity`, `errors` and `visibility`. A request
reaches them through these layers, which `factory` assembles below the first:

1. `edits` applies manual corrections to the result.
2. `predictor` validates the request and assembles the result.
3. `schedule` divides it into blocks, and leads them through the windows.
4. `dense` reduces the pixels of a frame to a lattice of queries. Other requests skip this layer.
5. `sparse` runs the steps in chunks that fit in memory.

`lost_tracks` tells the user which finished tracks are lost or doubtful.
"""

import lazy_loader

__getattr__, __dir__, __all__ = lazy_loader.attach_stub(__name__, __file__)
