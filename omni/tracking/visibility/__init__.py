"""Decide whether a point is visible, and explain why it is not.

A tracker estimates whether a point is *occluded*. A point can also be *lost*, if its position
probably belongs to another surface, or *unobservable*, for example outside the frame.

- `rules` holds the decisions that all trackers share, and lists their order.
- `contradiction` is the color test that `rules` uses. It works on the processed frames.
- `verification` tests refined tracks in the original frames, which show smaller details. It raises
  sigma or marks the point as lost, before `rules` applies.
- `lost_tracks` warns the user about finished tracks that are lost.
"""
