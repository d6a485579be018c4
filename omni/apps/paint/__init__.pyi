from .painting import paint as paint
from .task import paint_video as paint_video
