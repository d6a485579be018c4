"""Align other frames with a frame, to recover its occluded and out-of-frame background.

The `aligner` returns each frame as a `view`, which is matched in `exposure`. It fits the `cameras`
to the `tracks` outside the masks of the `footage`, and a `sweep` finds the depth between these.
`transients` are what the views do not show.

Positions are in cells, which are squares of whole pixels. A frame's short side has about 256.
Shapes: H x W pixels and h x w cells of a frame, R x C cells of a window, S sources, N tracks.
"""
