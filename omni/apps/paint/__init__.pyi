from .command import paint as paint
from .painting import paint_frames as paint_frames
