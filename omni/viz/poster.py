"""The first frame of a run, which the viewer and TensorBoard show while they start.

Opening a run imports torch and reads the fit, which takes seconds. This module does neither.
"""

import io
from pathlib import Path

import av
import numpy as np
from PIL import Image

from omni.errors import wrap_errors
from omni.storage.layout import RunPaths
from omni.storage.store import Store

__all__ = ["read_poster"]


def read_poster(folder: Path) -> bytes:
    """Return the first frame of a run folder as JPEG, or raise `OmniError` if it is unreadable."""
    paths = RunPaths(folder)
    with wrap_errors(f"{folder} has no readable frames", "run `omni optimize` on it again"):
        if paths.plate.is_file():
            with av.open(str(paths.plate), format="mp4") as video:
                image = next(video.decode(video=0)).to_ndarray(format="rgb24")
        elif paths.spans.is_dir():
            image = Store(folder).frames[0]
        else:
            image = np.load(paths.store / "frames.npy", mmap_mode="r")[0]
        jpeg = io.BytesIO()
        Image.fromarray(image).save(jpeg, "JPEG", quality=90)
    return jpeg.getvalue()
