from .arrays import InpaintedFrame as InpaintedFrame
from .arrays import add_shadows as add_shadows
from .arrays import inpaint_frames as inpaint_frames
from .command import inpaint as inpaint
