from .command import propagate as propagate
from .command import segment as segment
from .propagation import propagate_masks as propagate_masks
