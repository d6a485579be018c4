"""Arrays only: coordinates, splines, camera motion, pauses, ellipses, overlays, quantised flow.

May import numpy, scipy, torch, OpenCV, and of ours `omni.errors`. Everything else may import this.
"""

from omni.maths.camera import Camera
from omni.maths.coords import (
    REFERENCE_SIDE,
    Region,
    as_complex,
    denormalize,
    grid_queries,
    inside,
    length,
    mapped,
    normalize,
    pixel_centers,
    processing_size,
    rescale,
    resize_frame,
    sample_image,
    turned,
)
from omni.maths.ellipses import covariance, deviations, ellipses_of, mapped_covariance
from omni.maths.kernels import gaussian, geman_mcclure
from omni.maths.overlay import find_overlay
from omni.maths.pauses import frame_weights, frames_since, spread_frames
from omni.maths.quantisation import (
    EVIDENCE_BY_CODE,
    FLOW_SCALE,
    NO_FLOW,
    SPACING,
    Evidence,
    PairMaps,
    decode_descriptors,
    decode_flow,
    encode_descriptors,
    encode_flow,
    interpolated,
    pack_evidence,
    unpack_evidence,
)
from omni.maths.rows import Rows
from omni.maths.splines import (
    bspline_weights,
    catmull_rom_weights,
    num_control_points,
    piecewise_linear,
    table_at,
)
from omni.maths.thinning import evenly
from omni.maths.timeline import Timeline

__all__ = [
    "Camera",
    "EVIDENCE_BY_CODE",
    "Evidence",
    "FLOW_SCALE",
    "NO_FLOW",
    "PairMaps",
    "REFERENCE_SIDE",
    "Region",
    "Rows",
    "SPACING",
    "Timeline",
    "as_complex",
    "bspline_weights",
    "catmull_rom_weights",
    "covariance",
    "decode_descriptors",
    "decode_flow",
    "denormalize",
    "deviations",
    "ellipses_of",
    "encode_descriptors",
    "encode_flow",
    "evenly",
    "find_overlay",
    "frame_weights",
    "frames_since",
    "gaussian",
    "geman_mcclure",
    "grid_queries",
    "inside",
    "interpolated",
    "length",
    "mapped",
    "mapped_covariance",
    "normalize",
    "num_control_points",
    "pack_evidence",
    "piecewise_linear",
    "pixel_centers",
    "processing_size",
    "rescale",
    "resize_frame",
    "sample_image",
    "spread_frames",
    "table_at",
    "turned",
    "unpack_evidence",
]
