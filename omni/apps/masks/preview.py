"""Interactive propagation of the masks drawn in the viewer.

SAM 2 runs in a background thread. Until it reaches a frame, requests receive a provisional result
from optical flow.
"""

import threading
from collections.abc import Callable, Hashable
from concurrent.futures import Future, wait
from pathlib import Path

import numpy as np

from omni.apps.shared.masks.propagation import MaskPropagator
from omni.apps.shared.masks.video import compute_logits, load_logits, make_flow_propagator
from omni.io.masks import is_partial
from omni.pipeline import Run
from omni.preprocess import CachingSam2, optional_weights

__all__ = ["MaskRenderer"]

WEIGHTS_WAIT_S = 2.0
"""Time to wait for the SAM 2 weights before showing a preview while they download."""


class MaskRenderer:
    """Renderer of the mask labels of any frame, which `read_frame` gives as (H, W, 3) uint8 RGB."""

    def __init__(self, read_frame: Callable[[int], np.ndarray]):
        self._read_frame = read_frame
        # Holds only the latest job. A background thread stops when its key disappears.
        self._jobs: dict[Hashable, tuple[MaskPropagator, Future[bool]]] = {}

    def render(
        self, run: Run, frame: int, images: dict[int, Path], preview: bool
    ) -> tuple[np.ndarray, bool]:
        """Propagate the drawn masks to a frame; see `omni.viewer.renderers.LayerRenderer`.

        A `preview` skips the refinement of their borders.
        """
        if frame in images:
            drawn = run.edits.read_masks()[frame]
            if not is_partial(drawn):
                return drawn, True
        key = tuple(images.items()), run.edits.track_edits
        if key not in self._jobs:
            propagator = make_flow_propagator(run, run.edits.read_masks())
            needs_sam2: Future[bool] = Future()
            if len(propagator.values) == 1:  # every object has been erased
                return np.zeros(run.store.video_size, np.uint8), True
            self._jobs = {key: (propagator, needs_sam2)}
            arguments = run, key, propagator, needs_sam2
            threading.Thread(target=self._run_sam2, args=arguments, daemon=False).start()
            wait([needs_sam2], WEIGHTS_WAIT_S)
        propagator, needs_sam2 = self._jobs[key]
        is_final = frame in propagator.sam_logits or (needs_sam2.done() and not needs_sam2.result())
        region = run.store.region
        if preview or not is_final:
            return region.paste(propagator.preview(frame)), is_final
        return region.paste(propagator.labels(frame, region.crop(self._read_frame(frame)))), True

    def _run_sam2(
        self, run: Run, key: Hashable, propagator: MaskPropagator, needs_sam2: Future[bool]
    ) -> None:
        """Propagate masks with SAM 2, if available, until they change or the server stops."""
        count = run.store.num_frames
        is_cached = load_logits(propagator, count, run.device, run.folder)
        weights = None if is_cached else optional_weights("sam2")
        needs_sam2.set_result(weights is not None)
        if weights is None:
            return
        network = CachingSam2(weights, run.device, run.folder)
        frames = (run.store.region.crop(self._read_frame(t)) for t in range(count))
        for _ in compute_logits(propagator, network, frames, count, run.folder):
            if key not in self._jobs or not threading.main_thread().is_alive():
                return
