"""Learn what the points of one video look like, and find them by that.

`examples` follows points by optical flow, which shows each in many poses and lights. `metric` fits
a projection of pretrained features under which they stay alike, but differ from each other. It
turns the features of a frame into a map of descriptors, in which `search` finds points.
"""
