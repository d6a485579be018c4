"""Synthetic clips with exact ground truth for tracks, visibility and optical flow.

`clip` renders the scenes defined in `scenes`. `camera_effects` adds photometric degradations, and
`degradation` adds effects that also change the ground truth, such as rolling shutter.

The package is not part of the wheel. Import it as `scripts.synthetic`, which needs the root of the
repository on the path, as in an editable install.
"""
