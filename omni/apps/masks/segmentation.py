"""The `omni segment` task: write the labels of the moving objects and a preview."""

import logging
from collections.abc import Iterator
from pathlib import Path

import numpy as np

from omni.apps.masks.drawing import draw_objects
from omni.errors import OmniError
from omni.io.masks import list_mask_names, write_labels
from omni.io.video.previews import write_preview
from omni.pipeline import Run, locate_run, open_run, protect_inputs, unpack_run
from omni.runtime.arguments import validate_arguments
from omni.runtime.files import make_folder
from omni.storage.stage import OBJECTS

__all__ = ["PREVIEW_NAME", "segment_video"]

PREVIEW_NAME = "preview.mp4"

log = logging.getLogger(__name__)


@validate_arguments
def segment_video(
    run: Run | Path | str,
    out: Path | str,
    video: Path | str | None = None,
    device: str | None = None,
) -> list[int]:
    """Find the independently moving objects and write their labels for every frame.

    Args:
        run: Open run, run folder, or a video whose run is opened or created. If the run was given
            masks or clicks, their objects are written instead.
        out: Output folder. It receives one indexed PNG per frame, and `preview.mp4`.
        video: Path of the source video, if it has moved since the run was created.
        device: `auto`, `cpu`, `cuda`, `cuda:N` or `mps`. Defaults to the run's setting.

    Returns:
        The labels of the objects. If there are none, all written masks are empty.

    Raises:
        OmniError: SAM 2 is unavailable, the output would overwrite an input, or a file cannot be
            read or written.
    """
    run, video, device = unpack_run(run, video, device)
    out = Path(out)
    for name in ("*.png", PREVIEW_NAME):
        protect_inputs(out / name, run, video)
    if out.is_file():
        raise OmniError(f"{out} is a file: give a folder for the labels with -o")
    folder, source = locate_run(run, video)
    store = open_run(run, source, OBJECTS, device).store
    objects, timeline = store.objects, source.timeline
    assert objects is not None
    if store.masks is not None:
        log.info("writing the objects that were selected for %s with --masks or --object", folder)
    make_folder(out)

    def write_and_draw() -> Iterator[np.ndarray]:
        for name, frame, stored in zip(list_mask_names(source), source, objects, strict=True):
            labels = store.labels_to_video_size(stored)
            write_labels(out / f"{name}.png", labels)
            yield draw_objects(frame, labels)

    write_preview(out / PREVIEW_NAME, write_and_draw(), timeline.playback_fps, timeline.numbers)
    return sorted({int(label) for labels in objects for label in np.unique(labels)} - {0})
