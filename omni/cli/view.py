"""Commands that inspect and correct tracks."""

import logging
import os
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Literal, NoReturn

from omni.command import loading_libraries, print_result, public_command
from omni.errors import OmniError, reject_options
from omni.options import Arg, Device, MovedVideo, OptionalOutput, Repeated, RunFolder
from omni.storage.layout import RunPaths

if TYPE_CHECKING:
    from omni.tracking.edits.edit import Edit
    from omni.tracking.edits.lookup import KnownTracks

__all__ = ["board", "edit", "view", "visualize"]

log = logging.getLogger(__name__)

Host = Annotated[str, Arg(metavar="ADDRESS")]


def view(
    run: RunFolder, /, port: int = 6007, host: Host = "127.0.0.1", browser: bool = True
) -> None:
    """Inspect, add and correct tracks in a web browser.

    The server runs until you press Ctrl-C.

    Args:
        run: Run folder, or a folder that contains runs.
        port: Port to listen on. If it is in use, a free port is chosen.
        host: Address to listen on. With 0.0.0.0, other machines can view and edit the runs.
        browser: Open the viewer in the default browser.

    Examples:
        omni view runs/clip
    """
    from omni.viewer.server import serve

    serve(run, port=port, host=host, browser=browser)
    _exit_immediately()


@public_command
def visualize(
    run: RunFolder,
    /,
    out: OptionalOutput = None,
    *,
    video: MovedVideo = None,
    color: Literal["track", "sigma", "speed", "visibility"] | None = None,
    trail: int | None = None,
    stabilize: bool = False,
    numbers: bool = False,
    compare: Path | None = None,
    tracks: Path | None = None,
    device: Device = None,
) -> None:
    """Draw tracks on the video.

    Without -o, rewrites overlay.mp4 in the run folder and, for a fitted run, the motion field's
    videos (field.mp4, dense.mp4) and the TensorBoard summaries. The drawing options require -o.

    Args:
        out: Output file: .mp4, .gif, .webp, or an image sequence such as out.####.png.
        color: Color the points by track identity, position uncertainty (sigma), speed or visibility
            (default: track).
        trail: Length of the trail behind each point, in frames; 0 disables it (default: 12).
        stabilize: Remove the camera motion.
        numbers: Label each point with its track index.
        compare: Tracks (.npz) from another tracker to show side by side.
        tracks: Tracks (.npz) to draw (default: a grid of points, with more added where new areas
            come into view).

    Examples:
        omni visualize runs/clip -o speed.mp4 --color speed --trail 20
    """
    import numpy as np

    from omni.io.video.previews import check_preview_path, write_preview
    from omni.pipeline import check_inputs, protect_inputs
    from omni.pipeline.videos import open_source_video

    if out is None:
        reject_options(
            "without -o FILE, the run's overlay.mp4 is redrawn with default settings",
            color=color,
            trail=trail,
            stabilize=stabilize,
            numbers=numbers,
            compare=compare,
            tracks=tracks,
        )
    elif trail is not None and trail < 0:
        raise OmniError(f"invalid --trail {trail}: give a number of frames, or 0 for no trail")
    else:
        protect_inputs(out, run, video, compare, tracks)
        check_preview_path(out)
    check_inputs(run=run, device=device, compare=compare, tracks=tracks)
    with loading_libraries():
        from omni.apps import stabilize as stabilization
        from omni.pipeline.loading import load
        from omni.pipeline.outputs import preview_files, previews
        from omni.viz.tracks import draw_tracks, value_colors

    if out is None:
        preview_files.renew_previews(load(run, device=device, video=video))
        print_result(RunPaths(run).overlay)
        return
    trail = 12 if trail is None else trail
    opened = load(run, device=device)
    source = None if video is None else open_source_video(opened.folder, video)
    files = [tracks] if compare is None else [tracks, compare]
    panels = []
    for drawn in [previews.select_drawn_tracks(opened, file, numbers) for file in files]:
        frames = previews.read_display_frames(opened, source)
        if stabilize:
            drawn, frames = stabilization.stabilize_preview(opened, drawn, frames)
        colors = None if color is None or color == "track" else value_colors(drawn, color)
        panels.append(draw_tracks(frames, drawn, trail, colors, numbers))
    images = (np.concatenate(row, axis=1) for row in zip(*panels, strict=True))
    timeline = opened.store.timeline
    write_preview(out, images, timeline.playback_fps, timeline.numbers)
    print_result(out)


def board(run: RunFolder, /, port: int = 6006, host: Host = "127.0.0.1") -> None:
    """Show loss curves, renderings and tracks in TensorBoard.

    The Tracks tab shows the runs that TensorBoard lists, and compares two of them side by side.
    The server runs until you press Ctrl-C.

    Args:
        run: Run folder, or a folder that contains runs or links to them.
        port: Port to listen on.
        host: Address to listen on. With 0.0.0.0, other machines can view and edit the runs
            through the Tracks tab.

    Examples:
        omni board runs/clip
    """
    if not run.is_dir():
        raise OmniError(f"run folder {run} does not exist: create it with `omni optimize VIDEO`")
    with loading_libraries():
        from omni.viz.tensorboard_server import serve_tensorboard

    serve_tensorboard(run, port=port, host=host)
    _exit_immediately()


def edit(
    run: RunFolder,
    /,
    pin: Annotated[Repeated, Arg(metavar="TRACK:T,Y,X")] = (),
    reject: Annotated[Repeated, Arg(metavar="TRACK")] = (),
    name: Annotated[Repeated, Arg(metavar="TRACK:NAME")] = (),
    undo: bool = False,
    redo: bool = False,
    history: bool = False,
) -> None:
    """Correct, reject or name tracks, with undo and redo.

    A TRACK is given by its name, or by the point at which it was started, T,Y,X: frame index (0 is
    the first processed frame), then y and x in pixels. Corrections apply to all later exports,
    edits and measurements, and stay in their source frames if you select other --frames.

    Args:
        pin: Force a track to pass through the point T,Y,X. Other tracks do not change.
        reject: Exclude a track from exports.
        name: Name a track.
        undo: Undo the last change.
        redo: Redo the last undone change.
        history: List all changes.

    Examples:
        omni edit runs/clip --pin 0,240,320:35,260,410 --name 0,240,320:nose
        omni edit runs/clip --pin nose:40,262,415
        omni edit runs/clip --undo
    """
    from omni.pipeline.outputs.track_loading import list_outdated_files
    from omni.tracking.edits.log import EditLog
    from omni.tracking.edits.lookup import KnownTracks

    if undo or redo:
        reject_options(
            "--undo and --redo must be used on their own",
            redo=undo and redo,
            pin=pin,
            reject=reject,
            name=name,
        )
    if not RunPaths(run).manifest.is_file():
        raise OmniError(f"{run} is not a run folder: create one with `omni optimize VIDEO`")
    edits = EditLog(run)
    if undo or redo:
        if change := edits.undo() if undo else edits.redo():
            print("undone:" if undo else "redone:", ", ".join(map(str, change.edits)))
        else:
            print("there is nothing to", "undo" if undo else "redo")
    if pin or reject or name:
        known = KnownTracks(run)
        added = _parse_edits(known, pin, reject, name)
        edits.add(*added)
        for query in dict.fromkeys(edit.query for edit in added):
            known.warn_if_unknown(query)
    if history:
        known = KnownTracks(run)
        print("\n".join(f"{one}{known.describe_tracks(one.edits)}" for one in edits.history))
    for path in list_outdated_files(run):
        command = "track" if path == RunPaths(run).unfitted_tracks else "optimize"
        log.info("%s lacks the change: `omni %s %s` writes it again", path, command, run)
    edits.warn_about_unusual_edits()
    print(f"{len(edits.active)} corrections in {RunPaths(run).edit_log}")


def _parse_edits(
    known: KnownTracks, pins: Repeated, rejections: Repeated, names: Repeated
) -> list[Edit]:
    """Convert the options of `edit`. A new name can be used in the same command."""
    from omni.geometry.queries import parse_points
    from omni.tracking.edits.edit import Edit

    named = []
    for text in names:
        # A name may contain colons.
        prefixes = [text[:end] for end, character in enumerate(text) if character == ":"]
        track = next((p for p in reversed(prefixes) if p in known), text.partition(":")[0])
        label = text[len(track) + 1 :]
        if not label.strip():
            raise OmniError(
                f"--name {text} has no name: write T,Y,X:NAME, where T,Y,X starts the track"
            )
        named.append(Edit("name", known.find(track), text=label))
        known.add_name(named[-1].query, label)
    pinned = []
    for text in pins:
        track, _, target = text.rpartition(":")
        if not track or not target:
            raise OmniError(
                f"--pin {text} has no target: write TRACK:T,Y,X, with the track's name or "
                "starting point before the colon and the corrected position after the colon"
            )
        ((frame, y, x),) = parse_points([target]).tolist()
        if not frame.is_integer():
            raise OmniError(f"--pin {text} lies between two frames: use an integer frame index")
        pinned.append(Edit("pin", known.find(track), int(frame), x=x, y=y))
    return [*pinned, *(Edit("reject", known.find(text)) for text in rejections), *named]


def _exit_immediately() -> NoReturn:
    """Exit a server process without the interpreter's normal shutdown.

    That shutdown kills request threads, which aborts the process if one is inside torch. Skipping
    it is safe because all files are written atomically.
    """
    os._exit(0)
