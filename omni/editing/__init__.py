"""Backward warping: pictures, masks and holes carried from frame to frame by the motion they show.

`Warper.warp` says where each pixel of a frame lies in another one, how much of it is seen there,
and how sure that is. Everything else is a short function of it, but for what is found by its looks:
labelled things (`Propagation`), and the points of another video (`PointSet`). May import
`omni.tracking` and the packages below it.
"""
