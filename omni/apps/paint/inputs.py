"""Read the images of `omni paint`, and check that they cover every shot."""

from collections.abc import Collection
from pathlib import Path

import numpy as np

from omni.apps.shared.masks.annotations import list_viewer_images
from omni.apps.shared.painted_images import read_painted_images
from omni.errors import OmniError
from omni.io.images.reading import read_layer
from omni.io.video.source import VideoSource
from omni.pipeline import is_preprocessed
from omni.storage.store import Store, assign_shots

__all__ = ["check_shots", "read_painted_frames"]


def read_painted_frames(
    path: Path | None, frame: int | None, folder: Path, source: VideoSource
) -> dict[int, np.ndarray]:
    """Read the images of `--image`, or else the paint drawn in the viewer, by frame index."""
    if path is None:
        return {t: read_layer(file) for t, file in list_viewer_images(folder, "paint").items()}
    images = read_painted_images(path, frame, source, "--image")
    return {t: image for t, (_, image) in images.items()}


def check_shots(painted: Collection[int], folder: Path, source: VideoSource) -> None:
    """Raise `OmniError` if a shot contains none of the `painted` frame indices."""
    if is_preprocessed(folder, source):
        shots = Store.open(folder).shots
    else:
        from omni.preprocess import assign_shot_ids, find_discontinuities, make_thumbnail

        thumbnails = np.stack([make_thumbnail(frame) for frame in source])
        cuts = find_discontinuities(thumbnails).cuts
        shots = assign_shots(cuts, assign_shot_ids(thumbnails, cuts), len(source))
    unpainted = np.flatnonzero(~np.isin(shots, shots[list(painted)]))
    if len(unpainted):
        number = source.timeline.numbers[unpainted[0]]
        raise OmniError(
            f"the shot starting at frame {number:g} has no painted image, and paint cannot "
            "cross a cut: add an image for that shot (an unedited frame leaves it "
            "unchanged)"
        )
