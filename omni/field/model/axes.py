"""Indices of the coordinates of a point in the field. A coupling layer transforms one of them."""

__all__ = ["DEPTH_AXIS", "TIME_AXIS", "X_AXIS", "Y_AXIS"]

X_AXIS = 0
"""The horizontal coordinate."""

Y_AXIS = 1
"""The vertical coordinate."""

DEPTH_AXIS = 2
"""The depth, in knots."""

TIME_AXIS = 3
"""The time, where it follows the three coordinates. No layer transforms it."""
