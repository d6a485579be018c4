"""Render the color and depth of a fitted field beside the frames, as a video."""

import numpy as np

from omni.field.motion import MotionField
from omni.geometry.coords import processing_size, resize_frame
from omni.io.video.writing import write_video
from omni.runtime.progress import progress_bar
from omni.runtime.tasks import raise_if_canceled
from omni.storage.layout import RunPaths
from omni.storage.store import Store
from omni.viz.images import depth_to_image, side_by_side

__all__ = ["render_field_video"]


def render_field_video(field: MotionField, store: Store, side: int, max_frames: int) -> None:
    """Write `field.mp4` into the run folder.

    Args:
        field: Fitted field. Frames that it does not cover are black.
        store: Preprocessed data of the run.
        side: Largest short side of a panel in pixels.
        max_frames: Maximum number of evenly spaced frames to render.

    Raises:
        OmniError: A file cannot be written.
    """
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
    # Stack the frames so that they share one color scale.
    depth_images = depth_to_image(np.concatenate(depths)).reshape(len(depths), *colors[0].shape)
    frames = (resize_frame(np.asarray(store.frames[time]), size) for time in times)
    rows = zip(frames, colors, depth_images, strict=True)
    labeled = (side_by_side(row, ["frame", "rendered", "depth (near is bright)"]) for row in rows)
    write_video(RunPaths(store.run).field_video, labeled, rate, fast=True)
