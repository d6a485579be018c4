"""Predict the track of any query from the long tracks and, after a fit, the field.

`predictor` validates queries, and takes them through these steps, one window at a time:

1. A tracker locates them in whole frames. `trackers.interpolated` combines the `interpolation` of
   the long tracks with the field (`fusion`); `trackers.field_alone` reads only the field.
2. `refinement` aligns and verifies their patches in the original frames, and follows small objects.
3. `visibility.rules` flags them as lost or unobservable, and `resampling` adds the times between
   frames.
4. `result` derives the reported confidence and sigma.

`dense` does so for every pixel of a frame, and `edits` wraps both to apply manual corrections.
"""

import lazy_loader

__getattr__, __dir__, __all__ = lazy_loader.attach_stub(__name__, __file__)
