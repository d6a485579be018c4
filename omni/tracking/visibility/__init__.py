"""Decide whether a point is visible, and explain why it is not.

A tracker estimates whether a point is *occluded*. A point can also be *lost*, if its position
probably belongs to another surface, or *unobservable*, for example outside the frame.

- `rules` checks the masks and the colors of the processed frames, and hides what is unobservable.
- `details` checks refined tracks in the original frames, which show smaller details.
"""
