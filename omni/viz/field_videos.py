"""Render the color and depth of a fitted field as videos."""

import numpy as np

from omni.field.motion import MotionField
from omni.geometry.coords import processing_size
from omni.runtime.progress import progress_bar
from omni.runtime.tasks import raise_if_canceled
from omni.storage.layout import RunPaths
from omni.storage.store import Store
from omni.viz.images import depth_to_image

__all__ = ["render_videos"]


def render_videos(field: MotionField, store: Store, side: int, max_frames: int) -> None:
    """Write `color.mp4` and `depth.mp4` into the run folder.

    Args:
        field: Fitted field. Frames that it does not cover are black.
        store: Preprocessed data of the run.
        side: Short side of the rendered frames in pixels.
        max_frames: Maximum number of evenly spaced frames to render.

    Raises:
        OmniError: A file cannot be written.
    """
    # Imported lazily so that TensorBoard logging works without the video encoders.
    from omni.io.video.writing import write_video

    step = -(-store.num_frames // max_frames)
    size = processing_size(store.size, min(side, *store.size))
    colors = []
    depths = []
    times = range(0, store.num_frames, step)
    with progress_bar("render", len(times), unit="frames") as bar:
        for time in times:
            raise_if_canceled()
            color = np.zeros((*size, 3), np.float32)
            depth = np.zeros(size, np.float32)
            if field.covers(time):
                color_tensor, depth_tensor = field.render(time, size=size)
                color = color_tensor.cpu().numpy()
                depth = depth_tensor.cpu().numpy()
                depth /= field.list_bands(time)[-1].far  # volumes differ in their depth range
            colors.append((color * 255).round().astype(np.uint8))
            depths.append(depth)
            bar.update()

    rate = store.timeline.playback_fps / step
    write_video(RunPaths(store.run).color_video, iter(colors), rate)
    # Stack the frames so that they share one color scale.
    depth_images = depth_to_image(np.concatenate(depths)).reshape(len(depths), *colors[0].shape)
    write_video(RunPaths(store.run).depth_video, iter(depth_images), rate)
