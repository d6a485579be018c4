"""Separate a layer that is fixed in the image from the scene that moves behind it.

A sensor's pattern, projected dots or a fine fence can be the strongest detail, and flow locks onto
it. `detection` decides from some `samples` whether there is such a layer. `removal` estimates it,
with `regular` for one that repeats, and `fence` finds the pixels that it covers entirely.
"""
