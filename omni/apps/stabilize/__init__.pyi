from .command import stabilize as stabilize
from .estimation import estimate_transforms as estimate_transforms
from .rendering import stabilize_frames as stabilize_frames
from .rendering import stabilize_preview as stabilize_preview
from .transforms import Transforms as Transforms
