"""Write the labels of the moving objects and a preview."""

from collections.abc import Iterator
from pathlib import Path

import numpy as np

from omni.apps.shared.regions import list_labels
from omni.io.masks import list_mask_names, write_labels
from omni.io.video.previews import write_preview
from omni.io.video.source import VideoSource
from omni.runtime.files import make_folder
from omni.storage.store import Store
from omni.viz.objects import draw_objects

__all__ = ["PREVIEW_NAME", "write_objects"]

PREVIEW_NAME = "preview.mp4"
"""File name of the video that shows the masks."""


def write_objects(out: Path, store: Store, source: VideoSource) -> list[int]:
    """Write the objects of a run as indexed PNGs with a preview, and return their labels."""
    objects = store.objects
    timeline = source.timeline
    assert objects is not None
    make_folder(out)

    def write_and_draw() -> Iterator[np.ndarray]:
        for name, frame, stored in zip(list_mask_names(source), source, objects, strict=True):
            labels = store.labels_to_video_size(stored)
            write_labels(out / f"{name}.png", labels)
            yield draw_objects(frame, labels)

    write_preview(out / PREVIEW_NAME, write_and_draw(), timeline.playback_fps, timeline.numbers)
    return sorted(set().union(*map(list_labels, objects)))
