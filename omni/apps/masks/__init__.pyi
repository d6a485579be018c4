from .propagation import propagate as propagate
from .propagation import propagate_masks as propagate_masks
from .segmentation import segment_video as segment_video
