"""Decide whether a point is visible, and explain why it is not.

A tracker estimates whether a point is *occluded*. A point can also be *lost*, if its position
probably belongs to another surface, or *unobservable*, for example outside the frame.
`omni.tracking.errors` decides about the first two, and `rules` about the last.
"""
