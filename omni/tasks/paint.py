"""Commands that carry pictures and masks through a video by the motion of a run, or undo it."""

from collections.abc import Collection
from pathlib import Path

import cv2
import numpy as np

from omni.editing.painting import extract_paint_layers
from omni.errors import OmniError, reject_options
from omni.io.images.reading import list_images, read_layer
from omni.io.key_frames import read_key_frame
from omni.io.masks import match_files_to_frames
from omni.io.video.output import EditOutput, check_output_format
from omni.io.video.source import VideoSource
from omni.pipeline.loading import protect_inputs
from omni.pipeline.opening import is_preprocessed, locate_run, open_run
from omni.runtime.arguments import validate_arguments
from omni.runtime.progress import progress_bar, with_progress
from omni.storage.store import Store, assign_shots
from omni.tasks.annotations import list_viewer_images

__all__ = ["paint_video"]


@validate_arguments
def paint_video(
    run: Path | str,
    out: Path | str,
    images: Path | str | None = None,
    frame: int | None = None,
    keep_light: bool = False,
    layer: bool = False,
    video: Path | str | None = None,
    codec: str | None = None,
    crf: int | None = None,
    device: str | None = None,
) -> None:
    """Write a video with what is painted on one or several of its frames on all of them.

    Args:
        run: Run folder or video; see `omni.pipeline.opening.open_run`.
        out: a video file or `NAME.####.EXT`; see `omni.io.video.output.EditOutput`.
        pictures: one of the size of the video, or a folder of them: with transparency, or changed
            copies of frames, whose difference counts; default what was painted on the page.
        frame: the number of the frame that a single picture belongs to, as the footage counts;
            default by its name, else the first.
        keep_light: whether paint becomes lighter and darker as the surface under it does.
        layer: write what is painted alone, with alpha; premultiplied in EXR.
        video: what the run was made from, where that has been moved.
        codec: `h264`, `hevc`, `prores`, `ffv1` or `vp9`; the default follows source and extension.
        crf: constant rate factor of `h264`, `hevc` and `vp9`; 0 is lossless, the default is 16.
        device: auto, cpu, cuda or cuda:N. Defaults to the run's setting.

    Raises:
        OmniError: a picture of another size or without a frame; nothing is painted, or nothing on
            frames beyond a cut; or as `omni.run.video_of` and `EditOutput`.
    """
    if images is None:
        reject_options("no --image is given", frame=frame)
    protect_inputs(out, run, images, video)
    out = Path(out)
    check_output_format(out, layer, codec=codec, crf=crf)
    folder, source = locate_run(run, video)
    if images is None:
        given = {t: read_layer(path) for t, path in list_viewer_images(folder, "paint").items()}
    else:
        given = _read_images(Path(images), frame, source)
    painted = extract_paint_layers(
        given, source
    )  # refuses what cannot be meant before the long work
    _check_shots(given, folder, source)
    adds_color = any(np.ptp(each.layer[..., :3], axis=2).any() for each in painted)
    output = EditOutput(out, source, "layer" if layer else "edited", codec, crf, adds_color)
    frames = open_run(run, source, device=device).render_paint(painted, keep_light, layer)
    with progress_bar("painting", len(source), unit="frames") as bar:
        output.write(with_progress(frames, bar.update))


def _read_images(path: Path, frame: int | None, source: VideoSource) -> dict[int, np.ndarray]:
    """The pictures that somebody painted, by frame, counted from 0."""
    files = list_images(path) if path.is_dir() else [path]
    if not all(file.is_file() for file in files):
        raise OmniError(f"{path} does not exist: give a picture, or a folder of pictures")
    if frame is not None and len(files) > 1:
        raise OmniError(f"{path} holds {len(files)} pictures: their names tell their frames")
    frames = (
        match_files_to_frames(files, source) if frame is None else [source.timeline.index(frame)]
    )
    return {t: read_key_frame(file, source) for t, file in zip(frames, files, strict=True)}


def _check_shots(painted: Collection[int], folder: Path, source: VideoSource) -> None:
    """Refuse to leave a shot as it is because nobody thought of its cut."""
    if is_preprocessed(folder, source):
        shots = Store.open(folder).shots
    else:
        from omni.preprocess.shots import assign_shot_ids, find_cuts

        small = np.stack([cv2.resize(frame, (96, 64)) for frame in source])
        cuts = find_cuts(small)
        shots = assign_shots(cuts, assign_shot_ids(small, cuts), len(source))
    left = np.flatnonzero(~np.isin(shots, shots[list(painted)]))
    if len(left):
        number = source.timeline.numbers[left[0]]
        raise OmniError(
            f"frame {number:g} lies beyond a cut, where nothing is painted: add a picture "
            "of that shot (its frame as it is, if nothing shall change there)"
        )
