"""Videos of what the field renders."""

from pathlib import Path

import numpy as np

from omni.runtime.progress import progress_bar
from omni.storage.layout import RunPaths
from omni.tracking.field_predictor import FieldPredictor
from omni.viz.images import depth_to_image

__all__ = ["render_videos"]


def render_videos(predictor: FieldPredictor, folder: Path, side: int, most_frames: int) -> None:
    """Write `color.mp4` and `depth.mp4` into a folder.

    Args:
        predictor: of a fitted run.
        folder: where to write.
        side: short side of the pictures, pixels.
        most_frames: frames rendered at most, evenly spaced.

    Raises:
        OmniError: a file cannot be written.
    """
    # Here, so that TensorBoard can be written on a machine without what writes videos.
    from omni.io.video.writing import write_video

    step = -(-predictor.num_frames // most_frames)
    rate = predictor.timeline.playback_fps / step
    colors, depths = [], []
    times = range(0, predictor.num_frames, step)
    with progress_bar("render", len(times), unit="frames") as bar:
        for time in times:
            color, depth = predictor.render(time, side)
            colors.append((color * 255).round().astype(np.uint8))
            depths.append(depth)
            bar.update()
    write_video(RunPaths(folder).color_video, iter(colors), rate)
    # As one tall picture, so that all frames share one colour scale.
    painted = depth_to_image(np.concatenate(depths)).reshape(len(depths), *colors[0].shape)
    write_video(RunPaths(folder).depth_video, iter(painted), rate)
