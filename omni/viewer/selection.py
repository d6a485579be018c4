"""Edit the mask of a frame by clicking on objects."""

import numpy as np

from omni.errors import OmniError
from omni.pipeline.run import Run
from omni.preprocess.objects.clicks import Click, load_segmenter
from omni.preprocess.objects.known import match_known_objects
from omni.preprocess.pretrained.sam2 import Embedding, Sam2
from omni.preprocess.pretrained.sam2_image import select_object, select_part
from omni.tracking.grid import get_labels
from omni.viewer.frames import DisplayFrames

__all__ = ["ObjectSelector"]


class ObjectSelector:
    """Segmenter of clicks that keeps SAM 2 and the last encoded frame in memory.

    A click depends only on the current mask, so clicks, brush strokes and undo can be mixed freely.

    Args:
        frames: Frames of the run.
    """

    def __init__(self, frames: DisplayFrames):
        self._frames = frames
        self._network: Sam2 | None = None
        self._embeddings: dict[int, Embedding] = {}

    def apply_click(self, run: Run, click: Click, mask: np.ndarray, remove: bool) -> np.ndarray:
        """Add a region to an (H, W) bool mask or remove one. An empty mask gains a whole object.

        Raises:
            OmniError: The click is outside the video or has no effect, or SAM 2 is unavailable.
        """
        region = run.store.region
        t = click.frame
        xy = click.locate(run.store.num_frames, region)
        if not mask.any() and (known := match_known_objects(run.store, [click])):
            return run.store.labels_to_video_size(get_labels(run.store)[t]) == known[1]
        network = self._network or load_segmenter(run.device, run.folder)
        self._network = network
        if t not in self._embeddings:
            self._embeddings = {t: network.embed(region.crop(self._frames.get_array(t)))}
        if region.crop(mask).any():
            clicked = select_part(network, self._embeddings[t], xy, region.crop(mask), remove)
        else:
            clicked = select_object(network, self._embeddings[t], xy)
        edited = np.where(region.paste(clicked), not remove, mask)
        if np.array_equal(edited, mask):
            action = "remove from" if remove else "add to"
            tool = "eraser" if remove else "brush"
            raise OmniError(f"nothing to {action} this label here: drag a box, or use the {tool}")
        return edited
