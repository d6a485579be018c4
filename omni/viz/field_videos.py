"""Render the color and depth of a fitted field as videos."""

from pathlib import Path

import numpy as np

from omni.runtime.progress import progress_bar
from omni.storage.layout import RunPaths
from omni.tracking.field_predictor import FieldPredictor
from omni.viz.images import depth_to_image

__all__ = ["render_videos"]


def render_videos(predictor: FieldPredictor, folder: Path, side: int, max_frames: int) -> None:
    """Write `color.mp4` and `depth.mp4` into a folder.

    Args:
        predictor: Track predictor of a fitted run.
        folder: Output folder.
        side: Short side of the rendered frames in pixels.
        max_frames: Maximum number of evenly spaced frames to render.

    Raises:
        OmniError: A file cannot be written.
    """
    # Imported lazily so that TensorBoard logging works without the video encoders.
    from omni.io.video.writing import write_video

    step = -(-predictor.num_frames // max_frames)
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
    # Stack the frames so that they share one color scale.
    depth_images = depth_to_image(np.concatenate(depths)).reshape(len(depths), *colors[0].shape)
    write_video(RunPaths(folder).depth_video, iter(depth_images), rate)
