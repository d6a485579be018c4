"""Interactive propagation of the paint drawn in the viewer.

Accurate propagation can take a minute to prepare. It runs in a background thread, and requests
receive a provisional result until it finishes.
"""

import threading
from collections.abc import Callable
from concurrent.futures import Future
from pathlib import Path

import imageio.v3 as iio
import numpy as np

from omni.apps.paint.painted_frames import PaintLayer
from omni.apps.paint.painting import Painter
from omni.pipeline import Run, load

__all__ = ["PaintRenderer"]

PREVIEW_TRACKS = 32
"""Number of tracks under the paint of a painted frame in the provisional result."""


class PaintRenderer:
    """Renderer of the paint layer of any frame, which has no use for the viewer's `read_frame`."""

    def __init__(self, read_frame: Callable[[int], np.ndarray]):
        self._inputs: tuple = ()
        self._preview: Painter | None = None
        self._accurate: Future[Painter] = Future()
        self._tracking_lock = threading.Lock()

    def render(
        self, run: Run, frame: int, images: dict[int, Path], preview: bool
    ) -> tuple[np.ndarray, bool]:
        """Warp the painted images to a frame; see `omni.viewer.renderers.LayerRenderer`.

        Rendering is fast, so a `preview` is no different.
        """
        black = np.zeros((*run.store.video_size, 3), np.uint8)
        inputs = run, run.corrections.edits, tuple(images.items())
        if self._preview is None or inputs != self._inputs:
            self._accurate.cancel()
            layers = []
            for index, path in images.items():
                image = iio.imread(path.read_bytes(), plugin="pillow", index=0, mode="RGBA")
                alpha = image[..., 3].astype(np.float32) / 255
                layers.append(PaintLayer.from_colors(index, image[..., :3], alpha, black))
            self._preview = Painter(run, layers, max_tracks=PREVIEW_TRACKS)
            self._inputs = inputs
            self._accurate = Future()
            arguments = run, layers, self._accurate
            threading.Thread(target=self._build_painter, args=arguments, daemon=True).start()
        is_final = self._accurate.done()
        painter = self._accurate.result() if is_final else self._preview
        premultiplied = painter.render(frame, black)
        alpha = premultiplied[..., 3:]
        rgba = np.dstack([premultiplied[..., :3] / np.maximum(alpha, 1e-3), 255 * alpha])
        return np.rint(rgba).clip(0, 255).astype(np.uint8), is_final

    def _build_painter(self, shown: Run, layers: list[PaintLayer], result: Future[Painter]) -> None:
        with self._tracking_lock:  # jobs that wait here are canceled by the next stroke
            if result.set_running_or_notify_cancel():
                try:
                    run = load(shown)  # threads must not share a predictor
                    run.original_frames = shown.original_frames
                    result.set_result(Painter(run, layers))
                except Exception as error:  # `render` raises it, instead of waiting forever
                    result.set_exception(error)
