"""The command `omni paint`."""

from pathlib import Path
from typing import Annotated

from omni.apps.paint.options import check_shutter
from omni.apps.shared.options import EncodingOptions, RunOrVideo
from omni.command import loading_libraries, print_result, public_command
from omni.errors import OmniError, reject_options
from omni.options import Arg, Device, MovedVideo, OutputFile

__all__ = ["COMMANDS", "paint"]


@public_command
def paint(
    run: RunOrVideo,
    /,
    out: OutputFile,
    *,
    image: Path | None = None,
    frame: int | None = None,
    keep_light: bool = False,
    layer: bool = False,
    rigid: bool = False,
    shutter: Annotated[float | None, Arg(metavar="DEGREES")] = None,
    encoding: EncodingOptions,
    video: MovedVideo = None,
    device: Device = None,
) -> None:
    """Propagate paint from one or more frames to the whole video.

    Frame numbers (--frame) are those of the source: 1001 for shot.1001.exr, or counted from 0 in a
    video file.

    Args:
        out: Output video (.mp4, .mov, .mkv, .webm) or image sequence (such as out.####.png or
            out.####.exr). With --rigid, .nk writes each patch's plane as a Nuke corner pin instead.
        image: Paint layer with alpha, an edited copy of a frame, or a folder of such images
            (default: the paint drawn in `omni view`).
        frame: Frame number that the image belongs to (default: the number in the image's file name,
            otherwise the first processed frame).
        keep_light: Apply brightness changes of the surface, such as shadows, to the paint.
        layer: Write only the paint, with alpha, instead of compositing it over the video.
        rigid: Keep the paint flat, for signs and screens: each patch moves by one homography.
        shutter: Shutter angle of the paint's motion blur: 0 for none, 180 for half a frame
            (default: measured in the video).

    Raises:
        OmniError: An image does not match the video, nothing is painted, a shot has no image, or a
            file cannot be read or written.

    Examples:
        omni paint runs/clip --image logo.png --frame 0 -o painted.mp4
    """
    import numpy as np

    from omni.apps.shared.output import EditOutput, check_output_format
    from omni.pipeline import check_inputs, locate_run, protect_inputs
    from omni.runtime.progress import progress_bar, with_progress

    if image is None:
        reject_options("no --image is given", frame=frame)
    check_shutter(shutter)
    protect_inputs(out, run, image, video)
    if not (is_pin := out.suffix.lower() == ".nk"):
        check_output_format(out, layer, codec=encoding.codec, crf=encoding.crf)
    elif not rigid:
        raise OmniError(
            f"a corner pin holds only the motion of a plane: add --rigid to write {out}"
        )
    else:
        unused = {"keep_light": keep_light, "layer": layer, "shutter": shutter, **vars(encoding)}
        reject_options("a corner pin has no pixels", **unused)
    folder, source = locate_run(run, video)
    check_inputs(device=device, image=image)
    with loading_libraries():
        from omni.apps.paint.painted_frames import check_shots, extract_paint_layers
        from omni.apps.paint.painting import Painter
        from omni.apps.paint.shutter import choose_shutter
        from omni.apps.shared.masks.annotations import list_viewer_images
        from omni.apps.shared.painted_images import read_painted_images
        from omni.apps.shared.tables import write_corner_pins
        from omni.io.images.reading import read_layer
        from omni.pipeline import open_run

    if image is None:
        images = {t: read_layer(file) for t, file in list_viewer_images(folder, "paint").items()}
    else:
        files = read_painted_images(image, frame, source, "--image")
        images = {t: pixels for t, (_, pixels) in files.items()}
    painted = extract_paint_layers(images, source)  # validate before the slow tracking
    check_shots(images, folder, source)
    if is_pin:
        painter = Painter(open_run(run, source, device=device), painted, rigid)
        write_corner_pins(out, source, pins := list(painter.find_corner_pins()))
        places = ("({:g}, {:g})".format(*corners[3]) for corners, _, _ in pins)
        print_result(f"{out}: corner pins of the patches with the top left at {', '.join(places)}")
        return
    adds_color = any(np.ptp(paint_layer.layer[..., :3], axis=2).any() for paint_layer in painted)
    output = EditOutput(
        out, source, "layer" if layer else "edited", encoding.codec, encoding.crf, adds_color
    )
    opened = open_run(run, source, device=device)
    painter = Painter(opened, painted, rigid, shutter=choose_shutter(opened, shutter))
    frames = painter.render_video(keep_light, layer)
    with progress_bar("painting", len(source), unit="frames") as bar:
        output.write(with_progress(frames, bar.update))
    print_result(out)


COMMANDS = {"Edit video": [paint]}
