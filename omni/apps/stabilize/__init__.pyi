from .estimation import estimate_transforms as estimate_transforms
from .rendering import stabilize as stabilize
from .rendering import stabilize_preview as stabilize_preview
from .task import stabilize_video as stabilize_video
from .transforms import Transforms as Transforms
