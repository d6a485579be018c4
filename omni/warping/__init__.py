"""Backward warping: pictures, masks and holes carried from frame to frame by the motion they show.

`Warper.warp` says where each pixel of a frame lies in another one, how much of it is seen there,
and how sure that is. Everything else is a short function of it, but for what is found by its looks:
labelled things (`Propagation`), and the points of another video (`PointSet`). May import
`omni.tracking` and the packages below it.
"""

from omni.warping.difference import extract_edit
from omni.warping.dominant_motion import weigh_dominant_motion
from omni.warping.inpainting import Inpainted, Inpainting
from omni.warping.logos import covers_static_logo
from omni.warping.motion import still_pixels
from omni.warping.painting import Painting, over, paint, paintings
from omni.warping.point_sets import Found, PointSet, sample_descriptors
from omni.warping.propagation import Propagation
from omni.warping.refinement import soft_mask
from omni.warping.stabilisation import Model, Transforms, hold_still, still_picture
from omni.warping.warper import Warp, Warper

__all__ = [
    "Found",
    "Inpainted",
    "Inpainting",
    "Model",
    "Painting",
    "PointSet",
    "Propagation",
    "Transforms",
    "Warp",
    "Warper",
    "covers_static_logo",
    "extract_edit",
    "hold_still",
    "over",
    "paint",
    "paintings",
    "sample_descriptors",
    "soft_mask",
    "still_picture",
    "still_pixels",
    "weigh_dominant_motion",
]
