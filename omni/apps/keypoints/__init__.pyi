from .appearance import track_named_points as track_named_points
from .task import find_points as find_points
from .task import label_frames as label_frames
from .task import save_points as save_points
