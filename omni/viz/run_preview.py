"""Text and HTML representations of a run, for the interpreter and for notebooks."""

import base64
import html

import numpy as np

from omni.io.images.encoding import encode_image
from omni.io.tracks.api import Tracks
from omni.storage.layout import RunPaths
from omni.storage.store import Store
from omni.viz.tracks import draw_tracks

__all__ = ["describe_run", "render_run_html"]

TRAIL_FRAMES = 12
"""Length of the track trails in the notebook preview."""


def describe_run(store: Store) -> str:
    """Describe a run's folder, length, frame size and frame rate in one line."""
    height, width = store.video_size
    fps = store.timeline.fps
    rate = "" if np.isnan(fps) else f" at {fps:g} fps"
    return f"run {store.run}: {store.num_frames} frames of {width} x {height} pixels{rate}"


def render_run_html(store: Store) -> str:
    """Render a run's description and middle frame, with its exported tracks if there are any."""
    middle = store.num_frames // 2
    image = np.asarray(store.frames[middle])
    path = RunPaths(store.run).tracks
    if path.is_file():
        times = np.arange(max(0, middle - TRAIL_FRAMES), middle + 1)
        *_, image = draw_tracks(store.frames[times], Tracks.load(path).select_times(times))
    data = base64.b64encode(encode_image(image, ".jpg", quality=90)).decode()
    return f'{html.escape(describe_run(store))}<br><img src="data:image/jpeg;base64,{data}">'
