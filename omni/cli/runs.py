"""Commands on one video and its run folder."""

import os
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Any, Literal, NoReturn

from tyro.conf import Positional, UseAppendAction, arg

from omni.cli.options import (
    Codec,
    Color,
    ColorSpace,
    Device,
    File,
    Frames,
    Groups,
    Known,
    Map,
    Model,
    Names,
    Number,
    Out,
    Overrides,
    Pixels,
    Points,
    Rate,
    Region,
    Result,
    Settings,
    Size,
    Span,
    Still,
    Tensor,
    Text,
    Times,
)
from omni.errors import OmniError, reject_options
from omni.storage.layout import RunPaths

if TYPE_CHECKING:
    import numpy as np

__all__ = [
    "baseline",
    "board",
    "convert",
    "edit",
    "evaluate",
    "explain",
    "export",
    "fit",
    "inpaint",
    "measure",
    "optimize",
    "paint",
    "points",
    "preprocess",
    "propagate",
    "stabilize",
    "track",
    "view",
    "visualize",
]


def _footage(overrides: list[str], frames: str, colorspace: str | None, region: str) -> list[str]:
    """Append the settings that have dedicated options to the `--set` overrides."""
    given = {"data.frames": frames, "data.region": region, "data.colorspace": colorspace}
    for key in given.keys() & {text.partition("=")[0].strip() for text in overrides}:
        reject_options(f"--set {key} is also given", **{key.removeprefix("data."): given[key]})
    return [*overrides, *(f"{name}={value}" for name, value in given.items() if value)]


def _only(video: Path) -> Path:
    """The one video that a pattern such as `*.mp4` names; see `omni.io.video.source.expand_video_glob`."""
    from omni.io.video.source import expand_video_glob

    found = expand_video_glob(video)
    if len(found) > 1:
        raise OmniError(f"{video} names {len(found)} videos: give one, or use omni batch")
    return found[0]


def _asked(queries: Path | None, points: tuple[str, ...]) -> "np.ndarray | Path | None":
    """The points to track, as text or in a file."""
    from omni.pipeline.queries import parse_points

    if queries and points:
        raise OmniError("--queries and --points both say what to track: give one of them")
    return parse_points(points) if points else queries


def optimize(
    video: Positional[Path],
    /,
    out: Out = None,
    config: Settings = None,
    overrides: Overrides = [],  # noqa: B006 - tyro reads the default, it is never mutated
    masks: File = None,
    matches: File = None,
    queries: File = None,
    points: Points = (),
    frames: Frames = "",
    region: Region = "",
    colorspace: ColorSpace = None,
    refit_with_edits: bool = False,
) -> None:
    """Preprocess, fit, export and visualise one video. Run again to continue.

    Args:
        video: video file or folder of frames
        out: run folder (default runs/NAME)
        config: preset (cpu, default, draft) or YAML file (default: by device)
        overrides: change one setting, e.g. --set optim.steps=500; may be repeated
        masks: folder or video of masks, or one mask (default: those given before)
        frames: numbers of the frames to read, as in file names (default: all)
        region: process only this part of them, at full size: X,Y,WIDTH,HEIGHT (default: all)
        colorspace: of more than 8 bits; linear light is made fit to look at
        matches: tracks .npz of another tracker, used as further correspondences
        queries: file of points to track (default: a grid); see omni export
        points: single points t,y,x such as 0,240.5,200.5
        refit_with_edits: fit once more, with the pins made by hand
    """
    from omni.io.tracks.api import Tracks
    from omni.pipeline import stages
    from omni.pipeline.summary import quality

    video = _only(video)
    settings, asked = _footage(overrides, frames, colorspace, region), _asked(queries, points)
    result = stages.optimize(video, out, config, settings, masks, matches, asked, refit_with_edits)
    folder = result.folder
    print(f"tracks       {folder / 'tracks.npz'}")
    print(f"overlay      {folder / 'overlay.mp4'}")
    if made := len(result.edits.active):
        print(f"corrections  {made}: in all that is read from the run but tracks.npz")
    print(f"report       {folder / 'report.json'}")
    print(f"TensorBoard  omni board {folder}")
    print(f"result       {quality(result, Tracks.load(folder / 'tracks.npz'))}")


def track(
    video: Positional[Path],
    /,
    out: Out = None,
    config: Settings = None,
    overrides: Overrides = [],  # noqa: B006
    masks: File = None,
    queries: File = None,
    points: Points = (),
    frames: Frames = "",
    region: Region = "",
    colorspace: ColorSpace = None,
) -> None:
    """Track by integrating flows, without a fit: a quick result. Writes RUN/chains.npz.

    Args:
        video: video file or folder of frames
        out: run folder (default runs/NAME)
        config: preset or YAML file (default: by device)
        overrides: change one setting; may be repeated
        masks: folder or video of masks, or one mask (default: those given before)
        frames: numbers of the frames to read, as in file names (default: all)
        region: process only this part of them, at full size: X,Y,WIDTH,HEIGHT (default: all)
        colorspace: of more than 8 bits; linear light is made fit to look at
        queries: file of points to track (default: a grid); see omni export
        points: single points t,y,x such as 0,240.5,200.5
    """
    from omni.pipeline import stages

    settings, asked = _footage(overrides, frames, colorspace, region), _asked(queries, points)
    print(stages.track(_only(video), out, config, settings, masks, asked))


def preprocess(
    video: Positional[Path],
    /,
    out: Annotated[Path, arg(aliases=["-o"], metavar="PATH")],
    config: Settings = None,
    overrides: Overrides = [],  # noqa: B006
    masks: File = None,
    frames: Frames = "",
    region: Region = "",
    colorspace: ColorSpace = None,
) -> None:
    """Frames, flows, consistency and masks of a video into a run folder.

    Args:
        video: video file or folder of frames
        out: run folder
        config: preset or YAML file (default: by device)
        overrides: change one setting; may be repeated
        masks: folder or video of masks, or one mask (default: those given before)
        frames: numbers of the frames to read, as in file names (default: all)
        region: process only this part of them, at full size: X,Y,WIDTH,HEIGHT (default: all)
        colorspace: of more than 8 bits; linear light is made fit to look at
    """
    from omni.pipeline.stages import preprocess_video

    video = _only(video)
    preprocess_video(video, out, config, _footage(overrides, frames, colorspace, region), masks)


def fit(
    run: Positional[Path],
    /,
    config: Settings = None,
    overrides: Overrides = [],  # noqa: B006
) -> None:
    """Fit the field of a preprocessed run; continues an interrupted fit.

    Args:
        run: run folder
        config: preset or YAML file (default: the run's own)
        overrides: change one setting; may be repeated
    """
    from omni.pipeline import stages

    stages.fit(run, config, overrides)


def export(
    run: Positional[Path],
    /,
    out: Result,
    queries: File = None,
    points: Points = (),
    frame: Number = None,
    grid: Number = None,
    label: Number = None,
    cover: bool = False,
    dense: bool = False,
    exact: bool = False,
    times: Times = (),
    stabilize: bool = False,
    map: Map = None,
    reference: Number = None,
    v_down: bool = False,
    format: Text = "",
    names: Names = (),
    first_frame: Number = None,
    fps: Rate = None,
    images: File = None,
    max_sigma: Pixels = None,
    visible_only: bool = False,
    edits: bool = True,
    source: Literal["auto", "fused", "field"] = "auto",
    device: Device = None,
) -> None:
    """Write trajectories or maps of a run, for the program that reads the extension.

    Frames are called by the footage's own numbers; only t counts from 0.

    Args:
        run: run folder
        out: .npz .csv .parquet .nk .txt .py .db .h5 .pkl .rrd .usdc .zarr; maps: NAME.####.exr
        queries: .npz with query_points (N, 3) t y x, or a table with columns t, y, x, maybe name
        points: single points t,y,x such as 0,240.5,200.5
        frame: number of the frame whose grid is exported (default: the first, and one of each other
            shot)
        grid: stride of the grid in pixels
        label: only grid points on this object of the masks
        cover: add points in other frames, so that all that is seen has a track near it
        dense: every pixel (or every --grid-th)
        exact: with --dense, select each pixel's track among all its candidates; slower
        times: moments t, may be fractional (default: every frame)
        stabilize: positions as if the camera had not moved since the first frame
        map: write dense maps instead, one EXR for each frame
        reference: number of the frame that maps refer to (default: the first)
        v_down: v of a smartvector points down (default: up, as in the other maps)
        format: where the extension does not tell: cornerpin, aftereffects, deeplabcut, cotracker
        names: of the tracks, in their order
        first_frame: number of the footage's first frame (default: its own)
        fps: frames per second (default: as the footage says)
        images: folder of the footage's frames as pictures, for programs that know them by name
        max_sigma: hide positions less certain than this
        visible_only: leave hidden positions out of tables
        edits: apply the corrections made by hand
        source: Use the fitted field alone (field), or select among flow chains and the field
            (fused). auto follows the run's output.source setting.
        device: auto, cpu, cuda or cuda:N (default: the run's setting)
    """
    import numpy as np

    from omni.pipeline import exports
    from omni.pipeline.exports import export_maps

    options = _written(format, names, first_frame, fps, images, max_sigma, visible_only)
    if map is not None:
        reject_options(
            "--map writes images, not tracks",
            queries=queries,
            points=points,
            frame=frame,
            label=label,
            cover=cover,
            dense=dense,
            exact=exact,
            times=times,
            stabilize=stabilize,
            no_edits=not edits,
            **options,
        )
        written = export_maps(run, out, map, reference, grid, v_down, source, device=device)
        print(f"{written[0]} to {written[-1].name}")
        return
    reject_options("no --map is given", reference=reference, v_down=v_down)
    exports.export(
        run,
        out,
        _asked(queries, points),
        frame,
        grid,
        dense,
        exact,
        np.asarray(times, np.float32) if times else None,
        label,
        cover,
        stabilize,
        edits,
        source,
        **options,
        device=device,
    )
    print(out)


def convert(
    tracks: Positional[Path],
    /,
    out: Result,
    size: Size = None,
    format: Text = "",
    names: Names = (),
    first_frame: Number = None,
    fps: Rate = None,
    images: File = None,
    max_sigma: Pixels = None,
    visible_only: bool = False,
) -> None:
    """Write tracks of any tracker for another program.

    Args:
        tracks: .npz of omni, or of what CoTracker or TAPIR return
        out: file to write; extensions as in `omni export`
        size: of the frames, where the file does not say it
        format: where the extension does not tell
        names: of the tracks, in their order
        first_frame: number of the footage's first frame (default: its own)
        fps: frames per second (default: as the footage says)
        images: folder of the footage's frames as pictures, for programs that know them by name
        max_sigma: hide positions less certain than this
        visible_only: leave hidden positions out of tables
    """
    from omni.pipeline import exports

    chosen = _written(format, names, first_frame, fps, images, max_sigma, visible_only)
    exports.convert(tracks, out, size, **chosen)
    print(out)


def _written(
    format: str,
    names: tuple[str, ...],
    first_frame: int | None,
    fps: float | None,
    images: Path | None,
    max_sigma: float | None,
    visible_only: bool,
) -> dict[str, Any]:
    """Options of `Tracks.save`."""
    given = {"first_frame": first_frame, "fps": fps, "images": images, "max_sigma": max_sigma}
    return {"format": format, "names": names or None, "visible_only": visible_only, **given}


def visualize(
    run: Positional[Path],
    /,
    out: Out = None,
    video: File = None,
    color: Color = None,
    trail: Number = None,
    stabilize: bool = False,
    numbers: bool = False,
    compare: File = None,
    tracks: File = None,
    device: Device = None,
) -> None:
    """Draw tracks on the video; without -o, all videos and summaries of a run.

    Args:
        run: run folder
        out: .mp4, .gif, .webp or NAME.####.png
        video: what the run was made from, where that has been moved
        color: of each track its own, or by sigma, speed or visibility (default: track)
        trail: length in frames; 0: none (default: 12)
        stabilize: remove the camera's motion
        numbers: write the tracks' numbers
        compare: tracks of another method, drawn beside ours
        tracks: what to draw (default: points all over the picture in every frame)
        device: auto, cpu, cuda or cuda:N (default: the run's setting)
    """
    from omni.pipeline import previews
    from omni.pipeline.previews import draw

    if out is None:
        reject_options(
            "without -o FILE, only the run's standard videos are written",
            video=video,
            color=color,
            trail=trail,
            stabilize=stabilize,
            numbers=numbers,
            compare=compare,
            tracks=tracks,
        )
        previews.visualize(run, device=device)
        print(RunPaths(run).overlay)
        return
    color, trail = color or "track", 12 if trail is None else trail
    draw(run, out, video, color, trail, stabilize, numbers, compare, tracks, device=device)
    print(out)


def board(run: Positional[Path], /, port: int = 6006, host: str = "127.0.0.1") -> None:
    """Serve a run, or a folder of runs, in TensorBoard until Ctrl-C.

    Args:
        run: run folder
        port: of the web page
        host: 0.0.0.0 to reach it from other machines
    """
    from omni.viz.tensorboard_server import serve_tensorboard

    serve_tensorboard(run, port, host)
    _end_at_once()


def paint(
    run: Positional[Path],
    /,
    out: Result,
    picture: File = None,
    frame: Number = None,
    keep_light: bool = False,
    layer: bool = False,
    video: File = None,
    codec: Codec = None,
    crf: Number = None,
    device: Device = None,
) -> None:
    """Carry what is painted on one frame, or on several, to all frames of the video.

    Args:
        run: run folder, or a video (the stages that are needed are run or resumed first)
        picture: picture with transparency, changed copy of a frame, or a folder of them (default:
            what was painted on the page of omni view)
        out: .mp4, .mov, .mkv, .webm, or NAME.####.png, .exr, ... for a file for each frame
        frame: number of the frame that was painted on (default: by the picture's name)
        keep_light: paint becomes lighter and darker as the surface under it does
        layer: write what was painted alone, with alpha
        video: what the run was made from, where that has been moved
        codec: video codec (default: that of the source, if the extension allows it)
        crf: quality of h264, hevc and vp9; lower is better, 0 is lossless (default: 16)
        device: auto, cpu, cuda or cuda:N (default: the run's setting)
    """
    from omni.tasks.paint import paint_video

    paint_video(
        run, out, picture, frame, keep_light, layer, video, codec=codec, crf=crf, device=device
    )
    print(out)


def inpaint(
    run: Positional[Path],
    /,
    out: Result,
    masks: File = None,
    label: Number = None,
    static_mask: bool = False,
    track_mask: bool = False,
    holes: bool = False,
    plate: Number = None,
    video: File = None,
    codec: Codec = None,
    crf: Number = None,
    device: Device = None,
) -> None:
    """Remove masked things: other frames show what is behind them.

    Args:
        run: run folder, or a video (the stages that are needed are run or resumed first)
        masks: one mask, which is carried to all frames, or a folder or video with one for each
            frame in which the thing is (default: those of the page of omni view)
        out: .mp4, .mov, .mkv, .webm, or NAME.####.png, .exr, ... for a file for each frame
        label: of the thing in the masks (default: everything masked)
        static_mask: keep the mask in place in every frame, as for a logo (default: detected)
        track_mask: track the masks even if they seem to cover a static logo
        holes: write alpha, 0 where no frame shows what is behind
        plate: number of a frame, which alone is written, as a clean still
        video: what the run was made from, where that has been moved
        codec: video codec (default: that of the source, if the extension allows it)
        crf: quality of h264, hevc and vp9; lower is better, 0 is lossless (default: 16)
        device: auto, cpu, cuda or cuda:N (default: the run's setting)
    """
    from omni.tasks.inpaint import inpaint_video

    if static_mask and track_mask:
        raise OmniError("--static-mask and --track-mask contradict each other: give one of them")
    static = static_mask if static_mask or track_mask else None
    unseen = inpaint_video(
        run,
        out,
        masks,
        label,
        holes,
        plate,
        video,
        codec=codec,
        crf=crf,
        static_mask=static,
        device=device,
    )
    print(f"{out}: {_format_percent(unseen)} of the masked area is visible in no frame")


def propagate(
    run: Positional[Path],
    /,
    out: Annotated[Path, arg(aliases=["-o"], metavar="FOLDER")],
    masks: File = None,
    unknown: Number = None,
    matte: bool = False,
    video: File = None,
    device: Device = None,
) -> None:
    """Carry the masks of one frame, or of several, to all frames.

    Args:
        run: run folder, or a video (the stages that are needed are run or resumed first)
        masks: mask of one frame, or a folder with those of some, called as their frames (default:
            those of the page of omni view)
        out: folder to write an indexed PNG to for each frame
        unknown: value of pixels whose label is not sure, such as 255 (default: the likeliest label)
        matte: write soft masks for hair and blur, too, as .exr
        video: what the run was made from, where that has been moved
        device: auto, cpu, cuda or cuda:N (default: the run's setting)
    """
    from omni.tasks.propagate import propagate_masks

    propagate_masks(run, out, masks, unknown, matte, video, device=device)
    print(out)


def stabilize(
    run: Positional[Path],
    /,
    out: Result,
    masks: File = None,
    label: Number = None,
    queries: File = None,
    points: Points = (),
    frame: Number = None,
    model: Model = "similarity",
    smooth: Span = "",
    crop: bool = False,
    video: File = None,
    codec: Codec = None,
    crf: Number = None,
    device: Device = None,
) -> None:
    """Hold the picture still on a thing, on some points, or on the background.

    Args:
        run: run folder, or a video (the stages that are needed are run or resumed first)
        out: .mp4, .mov, .mkv, .webm, NAME.####.png, .exr, ...; or transforms: .csv, .parquet, .nk
        masks: folder or video of masks, or one mask, with the thing (default: the background)
        label: of the thing in the masks, or in those that the run was made with
        queries: file of points on the thing; see omni export
        points: single points t,y,x on the thing such as 0,240.5,200.5
        frame: number of the frame in which the thing is where it stays
        model: of the motion that is taken out; warp also holds what bends
        smooth: leave slow motion, as a calm camera: over 24 (frames) or 1s
        crop: enlarge until no border shows (default: other frames fill the borders)
        video: what the run was made from, where that has been moved
        codec: video codec (default: that of the source, if the extension allows it)
        crf: quality of h264, hevc and vp9; lower is better, 0 is lossless (default: 16)
        device: auto, cpu, cuda or cuda:N (default: the run's setting)
    """
    from omni.tasks.stabilize import stabilize_video

    unseen = stabilize_video(
        *(run, out, masks, label, _asked(queries, points), frame, model, smooth, crop, video),
        codec=codec,
        crf=crf,
        device=device,
    )
    print(f"{out}: {_format_percent(unseen)} of the pixels remain unfilled" if unseen else out)


def measure(
    run: Positional[Path],
    /,
    out: Result,
    queries: File = None,
    points: Points = (),
    names: Names = (),
    distance: Groups = (),
    angle: Groups = (),
    frequency: Names = (),
    scale: Known = "",
    plane: Known = "",
    axis: Known = "",
    still: Still = "",
    fps: Rate = None,
    cutoff: Rate = None,
    strain: bool = False,
    region: Region = "",
    reference: Number = None,
    step: Number = None,
    window: Number = None,
    tensor: Tensor = None,
    video: File = None,
    device: Device = None,
) -> None:
    """Speeds, distances and angles of points, or the strain of a surface, with error bars.

    Args:
        run: run folder, or a video (the stages that are needed are run or resumed first)
        out: .csv, .parquet; a plot .png, .svg, .pdf; a video .mp4. Strain: also .npz, NAME.####.exr
        queries: file of points; see omni export
        points: single points t,y,x such as 0,240.5,200.5
        names: of the points, in their order
        distance: between two of them, as hip,knee
        angle: at the second of three, as hip,knee,ankle
        frequency: of points that swing
        scale: distance of two points, as 0,100,50:0,100,450=42mm
        plane: four corners of a rectangle, around it, and its sides, as ...=210x297mm
        axis: origin, and a point to which x leads (default: x right, y up)
        still: camera, or masks of a thing, whose motion is taken out
        fps: frames per second of the recording, for slow motion
        cutoff: of the low-pass filter in Hz; 0 for none (default: by the errors of the tracks)
        strain: measure a surface instead of points
        region: X,Y,WIDTH,HEIGHT of the surface (default: the whole picture)
        reference: number of the frame without strain (default: the first)
        step: between the points of the surface, pixels (default: 8)
        window: over which strain is averaged, pixels (default: 40)
        tensor: Green and Lagrange's, or for small deformations (default: green-lagrange)
        video: what the run was made from, where that has been moved
        device: auto, cpu, cuda or cuda:N (default: the run's setting)
    """
    from omni.io.video.source import parse_region
    from omni.tasks.measure import measure_points
    from omni.tasks.strain import measure_strain

    if strain:
        reject_options(
            "--strain measures a surface in pixels, not points over time",
            queries=queries,
            points=points,
            names=names,
            distance=distance,
            angle=angle,
            frequency=frequency,
            scale=scale,
            plane=plane,
            axis=axis,
            still=still,
            fps=fps,
            cutoff=cutoff,
        )
        part = parse_region(region) if region else None
        step, window = 8 if step is None else step, 40 if window is None else window
        tensor = tensor or "green-lagrange"
        measure_strain(run, out, part, reference, step, window, tensor, video, device=device)
    else:
        asked = _asked(queries, points)
        if asked is None:
            raise OmniError("name points with --points or --queries, or a surface with --strain")
        reject_options(
            "surface options need --strain",
            region=region,
            reference=reference,
            step=step,
            window=window,
            tensor=tensor,
        )
        known = scale, plane, axis, still, fps, cutoff, video
        measure_points(run, out, asked, names, distance, angle, frequency, *known, device=device)
    print(out)


def view(
    run: Positional[Path], /, port: int = 6007, host: str = "127.0.0.1", browser: bool = True
) -> None:
    """See, ask for and correct tracks on a page, as in TensorBoard's tab Tracks, until Ctrl-C.

    Args:
        run: run folder, or one with runs below it
        port: of the page; another one where it is in use
        host: 0.0.0.0 to reach it from other machines: they may then change the runs, too
        browser: open it in a browser
    """

    from omni.viewer.server import serve

    serve(run, port, host, browser)
    _end_at_once()


def _end_at_once() -> NoReturn:
    """End a server's process. Python's own way stops the threads of requests where they are, which
    aborts the process if one is inside of torch. No file is damaged: all are replaced atomically.
    """
    os._exit(0)


def edit(
    run: Positional[Path],
    /,
    pin: UseAppendAction[list[str]] = [],  # noqa: B006
    reject: UseAppendAction[list[str]] = [],  # noqa: B006
    name: UseAppendAction[list[str]] = [],  # noqa: B006
    undo: bool = False,
    redo: bool = False,
    history: bool = False,
) -> None:
    """Correct tracks, also while they are fitted: whatever is read from the run heeds it.

    Args:
        run: run folder
        pin: the track of a query goes through a point: T,Y,X:T,Y,X; may be repeated
        reject: the track of a query T,Y,X is left out; may be repeated
        name: the track of a query has a name: T,Y,X:nose; may be repeated
        undo: take back the last change
        redo: make it again
        history: list all changes
    """
    from omni.pipeline.edit_log import EditLog
    from omni.pipeline.queries import parse_points
    from omni.tracking.corrections import Edit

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
    edits, added = EditLog(run), list[Edit]()
    for text in pin:
        query, _, place = text.partition(":")
        if not place:
            raise OmniError(f"--pin {text} has no target: write T,Y,X:T,Y,X")
        (t, y, x), (frame, py, px) = parse_points([query, place]).tolist()
        if not frame.is_integer():
            raise OmniError(f"--pin {text} lies between two frames: pin a whole frame")
        added.append(Edit("pin", (t, y, x), int(frame), x=px, y=py))
    for text in reject:
        ((t, y, x),) = parse_points([text]).tolist()
        added.append(Edit("reject", (t, y, x)))
    for text in name:
        query, _, label = text.partition(":")
        if not label.strip():
            raise OmniError(f"--name {text} has no name: write T,Y,X:NAME")
        ((t, y, x),) = parse_points([query]).tolist()
        added.append(Edit("name", (t, y, x), text=label))
    if undo and not edits.undo():
        print("there is nothing to undo")
    if redo and not edits.redo():
        print("there is nothing to redo")
    edits.add(*added)
    if history:
        print("\n".join(map(str, edits.history)))
    print(f"{len(edits.active)} corrections in {run / 'edits.json'}")


def points(
    action: Positional[Literal["find", "save", "label"]],
    run: Positional[Path],
    /,
    out: Out = None,
    like: File = None,
    count: Number = None,
) -> None:
    """Named points: find them in another video, save them, or label frames for DeepLabCut.

    Args:
        action: find those of --like in a video; save those of a run; label frames with them
        run: run folder; to find, also a video, which is preprocessed first where it has no run
        out: file of save (default: RUN/points.json); DeepLabCut's project of label
        like: run with named points, file of save, or DeepLabCut's project
        count: frames that are labelled (default: 20)
    """
    from omni.tasks.keypoints import find_points, label_frames, save_points

    reject_options(
        f"not used by `omni points {action}`",
        out=action == "find" and out,
        like=action != "find" and like,
        count=action != "label" and count,
    )
    if action == "find":
        if like is None:
            raise OmniError("say whose points to look for: --like RUN")
        for edit, ambiguous in find_points(run, like):
            place = ",".join(f"{value:.1f}" for value in edit.query)
            print(f"{edit.text:<20}{place:<20}{'ambiguous' * ambiguous}".rstrip())
    elif action == "save":
        path = out or run / "points.json"
        save_points(run, path)
        print(path)
    else:
        if out is None:
            raise OmniError("say which project gets the labels: -o PROJECT")
        print(label_frames(run, out, 20 if count is None else count))


def explain(
    run: Positional[Path],
    /,
    point: Annotated[str, arg(metavar="T,Y,X")],
    out: Out = None,
    device: Device = None,
) -> None:
    """Say why a track is where it is: what it follows, how surely, and why it is hidden.

    Args:
        run: run folder
        point: t,y,x such as 0,240.5,200.5
        out: picture of the frames that matter (default: RUN/explained.png)
        device: auto, cpu, cuda or cuda:N (default: the run's setting)
    """
    from omni.pipeline import previews
    from omni.pipeline.queries import parse_points

    (query,) = parse_points([point]).tolist()
    picture = out or run / "explained.png"
    print(previews.explain(run, query, picture, device=device))
    print(picture)


def evaluate(
    prediction: Positional[Path],
    truth: Positional[str],
    /,
    mode: Literal["first", "strided", "given"] = "given",
    out: Out = None,
) -> None:
    """Score tracks against ground truth as TAP-Vid does.

    Args:
        prediction: tracks .npz of omni, or of what CoTracker or TAPIR return
        truth: .npz, or TAP-Vid pickle as FILE.pkl:CLIP
        mode: how queries are drawn from the truth
        out: JSON to write
    """
    import json

    from omni.evaluation.metrics import evaluate as score
    from omni.evaluation.metrics import format_scores
    from omni.evaluation.truth import load_prediction, load_truth
    from omni.pipeline.protection import ProtectedInputs
    from omni.runtime.files import write_atomic

    if out is not None:
        pickle = truth.rpartition(":")[0] if ".pkl:" in truth else None
        ProtectedInputs(prediction, truth, pickle).check_output(out)
    known = load_truth(truth)
    scores = score(load_prediction(prediction, known.size), known, mode)
    if out is not None:
        write_atomic(out, json.dumps(scores, indent=1).encode())
    print(format_scores(scores))


def baseline(
    run: Positional[Path],
    /,
    out: Annotated[Path, arg(aliases=["-o"], metavar="FILE.npz")],
    method: Literal["direct", "chain", "mft"] = "mft",
    queries: File = None,
    points: Points = (),
) -> None:
    """Track by following the run's flows alone, as a baseline for the field.

    Args:
        run: preprocessed run folder
        out: .npz to write
        method: direct, chain (adjacent flows) or mft (best of several gaps)
        queries: file of points to track (default: a grid); see omni export
        points: single points t,y,x such as 0,240.5,200.5
    """
    from omni.pipeline.stages import track_baseline

    track_baseline(run, out, method, _asked(queries, points))
    print(out)


def _format_percent(fraction: float) -> str:
    """Format a fraction without rounding a positive value to zero.

    >>> [_format_percent(fraction) for fraction in (0, 0.0003, 0.25)]
    ['0.0 %', 'less than 0.1 %', '25.0 %']
    """
    return "less than 0.1 %" if 0 < fraction < 0.001 else f"{100 * fraction:.1f} %"
