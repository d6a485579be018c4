"""The `omni paint` task: propagate painted key frames through a video."""

from collections.abc import Collection
from pathlib import Path

import cv2
import numpy as np

from omni.apps.paint.key_frames import extract_paint_layers, read_key_frame
from omni.apps.paint.painting import Painter
from omni.apps.shared.masks.annotations import list_viewer_images
from omni.apps.shared.output import EditOutput, check_output_format
from omni.errors import OmniError, reject_options
from omni.io.images.reading import list_images, read_layer
from omni.io.masks import match_files_to_frames
from omni.io.video.source import VideoSource
from omni.pipeline import Run, is_preprocessed, locate_run, open_run, protect_inputs, unpack_run
from omni.runtime.arguments import validate_arguments
from omni.runtime.progress import progress_bar, with_progress
from omni.storage.store import Store, assign_shots

__all__ = ["paint_video"]


@validate_arguments
def paint_video(
    run: Run | Path | str,
    out: Path | str,
    images: Path | str | None = None,
    frame: int | None = None,
    keep_light: bool = False,
    layer: bool = False,
    rigid: bool = False,
    video: Path | str | None = None,
    codec: str | None = None,
    crf: int | None = None,
    device: str | None = None,
) -> None:
    """Propagate paint from one or more key frames and write the edited video.

    Args:
        run: Open run, run folder, or a video whose run is opened or created.
        out: Output video file, or image sequence pattern `NAME.####.EXT`.
        images: Image file or folder of images with the size of the video. Each is a transparent
            layer or an edited copy of a frame. Defaults to the paint drawn in the viewer.
        frame: Source frame number of a single image. Defaults to the number in its file name, or
            else the first frame.
        keep_light: Apply the brightness changes of the underlying surface to the paint.
        layer: Write only the paint, with alpha. EXR output is premultiplied.
        rigid: Move each connected patch of paint by one homography, for signs and screens.
        video: Path of the source video, if it has moved since the run was created.
        codec: `h264`, `hevc`, `prores`, `ffv1` or `vp9`. The default depends on the source and the
            output extension.
        crf: Constant rate factor for `h264`, `hevc` and `vp9`. 0 is lossless; the default is 16.
        device: `auto`, `cpu`, `cuda`, `cuda:N` or `mps`. Defaults to the run's setting.

    Raises:
        OmniError: An image does not match the video, nothing is painted, a shot has no image, or a
            file cannot be read or written.
    """
    run, video, device = unpack_run(run, video, device)
    if images is None:
        reject_options("no --image is given", frame=frame)
    protect_inputs(out, run, images, video)
    out = Path(out)
    check_output_format(out, layer, codec=codec, crf=crf)
    folder, source = locate_run(run, video)
    if images is None:
        key_frames = {
            t: read_layer(path) for t, path in list_viewer_images(folder, "paint").items()
        }
    else:
        key_frames = _read_images(Path(images), frame, source)
    painted = extract_paint_layers(key_frames, source)  # validate before the slow tracking
    _check_shots(key_frames, folder, source)
    adds_color = any(np.ptp(paint_layer.layer[..., :3], axis=2).any() for paint_layer in painted)
    output = EditOutput(out, source, "layer" if layer else "edited", codec, crf, adds_color)
    painter = Painter(open_run(run, source, device=device), painted, rigid)
    frames = painter.render_video(keep_light, layer)
    with progress_bar("painting", len(source), unit="frames") as bar:
        output.write(with_progress(frames, bar.update))


def _read_images(path: Path, frame: int | None, source: VideoSource) -> dict[int, np.ndarray]:
    """Read a painted image, or a folder of them, into a mapping by frame index."""
    files = list_images(path) if path.is_dir() else [path]
    if not all(file.is_file() for file in files):
        raise OmniError(f"--image {path} does not exist: pass an image file or a folder of images")
    if frame is not None and len(files) > 1:
        raise OmniError(
            f"--frame applies to a single image, but {path} contains {len(files)}: omit "
            "--frame and put the frame numbers in the file names"
        )
    frames = (
        match_files_to_frames(files, source) if frame is None else [source.timeline.index(frame)]
    )
    return {t: read_key_frame(file, source) for t, file in zip(frames, files, strict=True)}


def _check_shots(painted: Collection[int], folder: Path, source: VideoSource) -> None:
    """Raise `OmniError` if a shot contains none of the `painted` frame indices."""
    if is_preprocessed(folder, source):
        shots = Store.open(folder).shots
    else:
        from omni.preprocess import assign_shot_ids, find_cuts

        thumbnails = np.stack([cv2.resize(frame, (96, 64)) for frame in source])
        cuts = find_cuts(thumbnails)
        shots = assign_shots(cuts, assign_shot_ids(thumbnails, cuts), len(source))
    unpainted = np.flatnonzero(~np.isin(shots, shots[list(painted)]))
    if len(unpainted):
        number = source.timeline.numbers[unpainted[0]]
        raise OmniError(
            f"the shot starting at frame {number:g} has no painted image, and paint cannot "
            "cross a cut: add an image for that shot (an unedited frame leaves it "
            "unchanged)"
        )
