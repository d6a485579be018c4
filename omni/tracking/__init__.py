"""Predict the track of any query, from the long tracks and the field, or else from optical flow.

A tracker locates queries in other frames, one window at a time. There are three:

- `trackers.interpolated`, the default after a fit, combines the `interpolation` of the long tracks
  with the field's own track (`fusion`). It only reads them, and chains no flow.
- `trackers.field_alone` reads the track from the field.
- `trackers.flow_alone` chains optical flow, which needs no fit.

`predictor` validates queries, leads them through a tracker's windows, applies the `refinement` in
the original frames, has `visibility.rules` decide where they are visible, and returns `Tracks`.
`dense` does so for every pixel of a frame, and `edits` wraps both to apply manual corrections.
"""

import lazy_loader

__getattr__, __dir__, __all__ = lazy_loader.attach_stub(__name__, __file__)
