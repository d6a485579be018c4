"""Predict the track of any query, from optical flow and the fitted field.

A tracker locates queries in other frames. A predictor validates them, runs a tracker in chunks, and
returns `Tracks`. By default, a query passes through these steps, which `trackers.fused` calls:

1. `omni.correspondences` tracks it with optical flow alone.
2. `trackers.field_step` refines that track by the field, as one more step of the same interface.
3. A spline smooths the track, and gives its positions between frames.
4. `visibility.rules` decides where the point is visible.
5. `trackers.uncertainty` gives each position an error ellipse.

`trackers.field_alone` reads the track from the field instead. `predictor` runs either tracker and
has the colors along the track checked. `dense` interpolates its tracks to every pixel of a frame,
and `edits` wraps both to apply manual corrections.
"""

import lazy_loader

__getattr__, __dir__, __all__ = lazy_loader.attach_stub(__name__, __file__)
