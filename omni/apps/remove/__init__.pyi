from .arrays import InpaintedFrame as InpaintedFrame
from .arrays import add_shadows as add_shadows
from .arrays import inpaint as inpaint
from .task import inpaint_video as inpaint_video
