"""Interactive propagation of the paint and masks drawn in the viewer.

Accurate propagation can take a minute to prepare. It runs in a background thread, and requests
receive a provisional result until it finishes.
"""

import threading
from collections.abc import Hashable, Iterator
from concurrent.futures import Future, wait
from pathlib import Path

import numpy as np

from omni.editing.painting import Painter, PaintLayer
from omni.editing.propagation import MaskPropagator
from omni.io.images.encoding import decode_image
from omni.io.masks import is_partial
from omni.pipeline.loading import load
from omni.pipeline.mask_tracking import can_track_masks, track_masks
from omni.pipeline.run import Run
from omni.viewer.frames import DisplayFrames

__all__ = ["MaskRenderer", "PaintRenderer"]

_PREVIEW_TRACKS = 32
"""Number of tracks under the paint of a key frame in the provisional result."""

_WEIGHTS_WAIT_S = 2.0
"""Time to wait for the SAM 2 weights before showing a preview while they download."""


class PaintRenderer:
    """Renderer of the paint layer of any frame."""

    def __init__(self) -> None:
        self._inputs: tuple = ()
        self._preview: Painter | None = None
        self._accurate = Future[Painter]()
        self._tracking_lock = threading.Lock()

    def render(self, run: Run, frame: int, images: dict[int, Path]) -> tuple[np.ndarray, bool]:
        """Warp the painted images to a frame.

        Args:
            run: Run that provides the motion.
            frame: Zero-based index of the target frame.
            images: Paths of the painted RGBA images by frame index.

        Returns:
            The (H, W, 4) uint8 layer with straight alpha, and whether it is final.
        """
        black = np.zeros((*run.store.video_size, 3), np.uint8)
        inputs = run, run.predictor.corrections.edits, tuple(images.items())
        if self._preview is None or inputs != self._inputs:
            self._accurate.cancel()
            layers = []
            for index, path in images.items():
                image = decode_image(path.read_bytes(), "RGBA")
                alpha = image[..., 3].astype(np.float32) / 255
                layers.append(PaintLayer.from_colors(index, image[..., :3], alpha, black))
            self._preview = Painter(run.predictor, run.store, layers, max_tracks=_PREVIEW_TRACKS)
            self._inputs, self._accurate = inputs, Future[Painter]()
            arguments = run.folder, layers, self._accurate
            threading.Thread(target=self._build_painter, args=arguments, daemon=True).start()
        is_final = self._accurate.done()
        painter = self._accurate.result() if is_final else self._preview
        premultiplied = painter.render(frame, black)
        alpha = premultiplied[..., 3:]
        rgba = np.dstack([premultiplied[..., :3] / np.maximum(alpha, 1e-3), 255 * alpha])
        return np.rint(rgba).clip(0, 255).astype(np.uint8), is_final

    def _build_painter(
        self, folder: Path, layers: list[PaintLayer], result: Future[Painter]
    ) -> None:
        with self._tracking_lock:  # jobs that wait here are canceled by the next stroke
            if result.set_running_or_notify_cancel():
                run = load(folder)
                result.set_result(Painter(run.predictor, run.store, layers))


class MaskRenderer:
    """Renderer of the mask labels of any frame.

    Args:
        frames: Frames of the run.
    """

    def __init__(self, frames: DisplayFrames):
        self._frames = frames
        # Holds only the latest job. A background thread stops when its key disappears.
        self._jobs: dict[Hashable, tuple[MaskPropagator, Future[bool]]] = {}

    def render(
        self, run: Run, frame: int, images: dict[int, Path], preview: bool
    ) -> tuple[np.ndarray, bool]:
        """Propagate the drawn masks to a frame.

        Args:
            run: Run that provides the motion.
            frame: Zero-based index of the target frame.
            images: Paths of the drawn masks by frame index.
            preview: Skip the refinement of mask borders.

        Returns:
            The (H, W) uint8 labels, and whether background propagation has reached this frame.
        """
        if frame in images and not is_partial(drawn := run.edits.read_masks()[frame]):
            return drawn, True
        key = tuple(images.items()), run.predictor.corrections.edits
        if key not in self._jobs:
            propagator, uses_sam2 = run.propagation(run.edits.read_masks()), Future[bool]()
            if len(propagator.values) == 1:  # every object has been erased
                return np.zeros(run.store.video_size, np.uint8), True
            self._jobs = {key: (propagator, uses_sam2)}
            arguments = run, key, propagator, uses_sam2
            threading.Thread(target=self._run_sam2, args=arguments, daemon=False).start()
            wait([uses_sam2], _WEIGHTS_WAIT_S)
        propagator, uses_sam2 = self._jobs[key]
        is_final = frame in propagator.sam_logits or (uses_sam2.done() and not uses_sam2.result())
        region = run.store.region
        if preview or not is_final:
            return region.paste(propagator.preview(frame)), is_final
        labels = propagator.labels(frame, region.crop(self._frames.get_array(frame)))
        return region.paste(labels), True

    def _run_sam2(
        self, run: Run, key: Hashable, propagator: MaskPropagator, uses_sam2: Future[bool]
    ) -> None:
        """Propagate masks with SAM 2, if available, until they change or the server stops."""
        uses_sam2.set_result(can_track_masks(propagator, run.device, run.folder))
        if not uses_sam2.result():
            return
        count = run.store.num_frames

        def read_frames() -> Iterator[np.ndarray]:
            return (run.store.region.crop(self._frames.get_array(index)) for index in range(count))

        for _ in track_masks(propagator, read_frames, count, run.device, run.folder):
            if key not in self._jobs or not threading.main_thread().is_alive():
                return
