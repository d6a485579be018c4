"""Synthetic clips with exact ground truth for tracks, visibility and optical flow.

`clip` renders the scenes defined in `scenes`. `camera_effects` adds photometric degradations, and
`degradation` adds effects that also change the ground truth, such as rolling shutter.
"""
