"""`Flow`, the motion of every pixel between two frames, and its Middlebury `.flo` file."""

import struct
from pathlib import Path
from typing import NamedTuple

import cv2
import numpy as np

from omni.errors import OmniError
from omni.geometry.raster import Raster
from omni.runtime.files import make_folder, write_atomic

__all__ = ["Flow", "convert_flow"]

_UNKNOWN_FLOW = 1e10
"""Value of unknown pixels in Middlebury's flowIO.h; readers test for more than 1e9."""


class Flow(NamedTuple):
    """The motion of every pixel of a source frame to a target frame.

    Attributes:
        flow: (H, W, 2) float32 displacement (x, y) in pixels of the original video, also where the
            pixel is occluded. NaN outside the processed region.
        visible: (H, W) bool, whether the pixel is visible in the target frame.
    """

    flow: np.ndarray
    visible: np.ndarray

    def save(self, path: Path | str, *, visible_only: bool = False) -> None:
        """Write the flow atomically as a Middlebury `.flo` file.

        Args:
            path: Output file. Pixels outside the processed region get the value 1e10, "unknown".
            visible_only: Whether to mark the pixels that are not visible as unknown too.

        Raises:
            OmniError: The extension is not `.flo`, or the file cannot be written.
        """
        path = Path(path)
        if path.suffix.lower() != ".flo":
            raise OmniError(f"cannot write flow to {path}: use the extension .flo")
        known = self.visible if visible_only else np.isfinite(self.flow).all(-1)
        values = np.where(known[..., None], self.flow, _UNKNOWN_FLOW).astype("<f4")
        height, width = known.shape
        make_folder(path.parent)
        write_atomic(path, struct.pack("<4sii", b"PIEH", width, height) + values.tobytes())


def convert_flow(flow: Flow, raster: Raster) -> Flow:
    """Convert a flow from displayed pixels to those of the frames that FFmpeg extracts."""
    visible = raster.resample(flow.visible.astype(np.uint8), cv2.INTER_NEAREST_EXACT) > 0
    vectors = raster.crop(raster.resample(flow.flow, border=np.nan), raster.extracted)
    return Flow(raster.scale_vectors(vectors), raster.crop(visible, raster.extracted))
