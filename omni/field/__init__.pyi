from .motion import WELL_RENDERED_ERROR as WELL_RENDERED_ERROR
from .motion import MotionField as MotionField
