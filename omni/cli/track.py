"""Commands that track points in one video."""

from pathlib import Path
from typing import Annotated, Any

from tyro.conf import arg

from omni.cli.options import (
    Address,
    AxisOrder,
    ColorSpace,
    ConfigSource,
    Engine,
    FrameNumbers,
    FrameRange,
    FrameSize,
    GpuCount,
    MemorySize,
    Objects,
    OptionalInt,
    OptionalOutput,
    OptionalPath,
    Overrides,
    Partition,
    Points,
    Region,
    RunFolder,
    TimeLimit,
    TrackerName,
    VideoPath,
    open_cluster,
    select_queries,
)
from omni.errors import OmniError, reject_options
from omni.runtime.memory import pause_garbage_collection

__all__ = ["fit", "optimize", "preprocess", "track"]


def optimize(
    video: VideoPath,
    /,
    out: OptionalOutput = None,
    config: ConfigSource = None,
    overrides: Overrides = [],  # noqa: B006 - tyro reads the default, it is never mutated
    masks: OptionalPath = None,
    objects: Objects = [],  # noqa: B006
    tracker: TrackerName = None,
    matches: OptionalPath = None,
    matches_size: FrameSize = None,
    matches_order: AxisOrder = None,
    matches_frames: FrameRange = "",
    queries: OptionalPath = None,
    points: Points = (),
    frames: FrameRange = "",
    region: Region = "",
    colorspace: ColorSpace = None,
    refit_with_edits: bool = False,
    dense: bool = False,
    frame: FrameNumbers = (),
    every: OptionalInt = None,
    grid: OptionalInt = None,
    label: OptionalInt = None,
    engine: Engine = None,
    jobs: OptionalInt = None,
    address: Address = None,
    gpus_per_job: GpuCount = None,
    cpus_per_job: OptionalInt = None,
    memory_per_job: MemorySize = None,
    time: TimeLimit = None,
    partition: Partition = None,
) -> None:
    """Track points through a video with the full pipeline.

    Computes optical flow, fits a canonical volume to the video, and writes tracks.npz and
    overlay.mp4 to a run folder, which the other commands read. Tracks a grid of points by default.
    Run the same command again to resume after an interruption.

    Args:
        video: Video file, folder of frames, or pattern such as shot.####.exr.
        out: Run folder for all results (default: runs/VIDEO_NAME).
        config: Preset or YAML file (default: the run's saved settings; for a new run, a preset that
            suits the device). Presets: default (for a GPU), cpu (lower resolution), draft (fastest,
            less accurate), omnimotion (OmniMotion as published by Wang et al., 2023, for a GPU),
            omnimotion-cpu (the same, scaled down).
        overrides: Override one setting, such as data.resolution=384. `omni config` lists them all.
        masks: Object masks that keep tracks on their objects: a folder, a video or one image
            (default: the masks that the run already has). A single image belongs to the frame
            numbered in its file name, or to the first processed frame if the name has no number.
            `none` drops the run's masks or clicks and returns to automatic objects.
        objects: Select an object instead of giving --masks: a point T,Y,X on it or a box
            T,Y0,X0,Y1,X1 around it, as frame index (0 is the first processed frame) and pixels.
            Repeat the option for more objects, which get the labels 1, 2, and so on.
        tracker: Supervise the fit with another point tracker, such as TAPIR or CoTracker: a Python
            function of video and queries, or an entry point of omni.trackers. omni chooses the
            queries, and the run keeps the result.
        matches: Supervise the fit with a file (.npz) of another tracker's tracks (default: the
            imported tracks that the run already has). `none` drops them.
        matches_size: Size of the frames that the positions of --matches refer to, or 1 1 if they
            are normalized (default: the size in the file, or else the video's).
        matches_order: Order of the file's axes of points (n) and frames (t), and of its
            coordinates (default: ntxy).
        matches_frames: Source frames that the file covers, such as 0-49 or 0-98x2 (default: the
            frame numbers in the file, or else the processed frames).
        queries: File of points to track: a CSV table with the columns t, y, x and optionally name,
            or an .npz file with the array query_points.
        points: Points to track, each as frame index (0 is the first processed frame), y and x in
            pixels.
        frames: Frames to process, such as 1001-1096, or 1001-1096x2 for every second one. Image
            sequences use the numbers in their file names; videos start at 0 (default: all).
        region: Process only this rectangle, in pixels. Results still use full-frame coordinates
            (default: the whole frame).
        colorspace: Encoding of input with more than 8 bits. Linear input is converted to display
            values before tracking (default: auto).
        refit_with_edits: Fit a second motion field that also learns from pins, the positions
            corrected in `omni view` or with `omni edit --pin`, so that they can affect distant
            tracks. Later commands use this fit until one of its pins is changed or removed; the
            first fit is kept. Even without this option, a pin corrects its own track and nearby
            ones.
        dense: Also write the track of every pixel of the first frame to dense.npz in the run
            folder. `omni export --dense` has more options.
        frame: With --dense, the frame numbers whose pixels are tracked (default: the first frame).
        every: With --dense, track the pixels of every Nth processed frame, starting at --frame.
        grid: With --dense, track only every Nth pixel of each row and column.
        label: With --dense, track only the pixels of the object with this label, such as 1 for
            binary --masks or the first --object.
        engine: Compute the flow and fit the windows on this machine, on an existing Ray
            cluster, or as Slurm jobs (default: local).
        jobs: Number of cluster jobs at once (default: as many as fit on Ray, 8 on Slurm).
        address: Address of the Ray cluster (default: detected).
        gpus_per_job: GPUs per cluster job (default: 1 with device=cuda or if the Ray cluster has
            GPUs, otherwise 0).
        cpus_per_job: CPU cores per cluster job (default: 4 on Slurm, divided evenly on Ray).
        memory_per_job: Memory per cluster job, such as 16G (default: set by the cluster).
        time: Time limit per Slurm job, such as 90m or 12:00:00 (default: 4h).
        partition: Slurm partition (default: set by the cluster).

    Examples:
        omni optimize clip.mp4
        omni optimize clip.mp4 --dense
        omni optimize clip.mp4 -o runs/test --frames 0-49 --points 0,240,320
    """
    with pause_garbage_collection():
        from omni.pipeline import stages
        from omni.pipeline.dense import DENSE_NAME, warn_if_outdated
        from omni.pipeline.exports import export

    cluster = open_cluster(
        engine,
        jobs,
        address=address,
        gpus_per_job=gpus_per_job,
        cpus_per_job=cpus_per_job,
        memory_per_job=memory_per_job,
        time=time,
        partition=partition,
    )
    video = _resolve_video(video)
    overrides = _merge_overrides(overrides, frames, colorspace, region)
    if dense:
        _check_dense_options(video, out, config, overrides, frame, every, grid, label)
    else:
        reject_options("--dense is not given", frame=frame, every=every, grid=grid, label=label)
    run = stages.optimize(
        video,
        run=out,
        config=config,
        overrides=overrides,
        masks=masks,
        objects=objects,
        tracker=tracker,
        matches=matches,
        matches_size=matches_size,
        matches_order=matches_order,
        matches_frames=matches_frames,
        queries=select_queries(queries, points),
        refit=refit_with_edits,
        cluster=cluster,
    )
    if dense:
        path, indices = run.folder / DENSE_NAME, [run.store.timeline.index(n) for n in frame]
        selection: dict[str, Any] = {"every": every, "grid": grid, "label": label}
        export(run, path, dense=True, frame=indices or None, edits=False, **selection)
        print(f"dense tracks {path}")
    warn_if_outdated(run)
    print(f"tracks       {run.paths.tracks}")
    print(f"overlay      {run.paths.overlay}")
    if num_edits := len(run.edits.active):
        print(f"corrections  {num_edits}, not included in tracks.npz: `omni export` applies them")
    print(f"report       {run.paths.report}")
    print(f"TensorBoard  omni board {run.folder}")


def track(
    video: VideoPath,
    /,
    out: OptionalOutput = None,
    config: ConfigSource = None,
    overrides: Overrides = [],  # noqa: B006
    masks: OptionalPath = None,
    objects: Objects = [],  # noqa: B006
    queries: OptionalPath = None,
    points: Points = (),
    frames: FrameRange = "",
    region: Region = "",
    colorspace: ColorSpace = None,
) -> None:
    """Track points faster by chaining optical flow, without fitting.

    Writes the tracks to chains.npz and a preview to overlay.mp4 in the run folder. Tracks a grid of
    points by default. A later `omni optimize` reuses the optical flow.

    Args:
        video: Video file, folder of frames, or pattern such as shot.####.exr.
        out: Run folder for all results (default: runs/VIDEO_NAME).
        config: Preset or YAML file (default: the run's saved settings; for a new run, a preset that
            suits the device). Presets: default (for a GPU), cpu (lower resolution), draft (fastest,
            less accurate), omnimotion (OmniMotion as published by Wang et al., 2023, for a GPU),
            omnimotion-cpu (the same, scaled down).
        overrides: Override one setting, such as data.resolution=384. `omni config` lists them all.
        masks: Object masks that keep tracks on their objects: a folder, a video or one image
            (default: the masks that the run already has). A single image belongs to the frame
            numbered in its file name, or to the first processed frame if the name has no number.
            `none` drops the run's masks or clicks and returns to automatic objects.
        objects: Select an object instead of giving --masks: a point T,Y,X on it or a box
            T,Y0,X0,Y1,X1 around it, as frame index (0 is the first processed frame) and pixels.
            Repeat the option for more objects, which get the labels 1, 2, and so on.
        queries: File of points to track: a CSV table with the columns t, y, x and optionally name,
            or an .npz file with the array query_points.
        points: Points to track, each as frame index (0 is the first processed frame), y and x in
            pixels.
        frames: Frames to process, such as 1001-1096, or 1001-1096x2 for every second one. Image
            sequences use the numbers in their file names; videos start at 0 (default: all).
        region: Process only this rectangle, in pixels. Results still use full-frame coordinates
            (default: the whole frame).
        colorspace: Encoding of input with more than 8 bits. Linear input is converted to display
            values before tracking (default: auto).

    Examples:
        omni track clip.mp4
        omni track clip.mp4 --points 0,240,320 10,100,150
    """
    with pause_garbage_collection():
        from omni.pipeline import stages
        from omni.pipeline.dense import warn_if_outdated

    run = stages.track(
        _resolve_video(video),
        run=out,
        config=config,
        overrides=_merge_overrides(overrides, frames, colorspace, region),
        masks=masks,
        objects=objects,
        queries=select_queries(queries, points),
    )
    warn_if_outdated(run)
    print(run.paths.chains)


def preprocess(
    video: VideoPath,
    /,
    out: Annotated[Path, arg(aliases=["-o"], metavar="PATH")],
    config: ConfigSource = None,
    overrides: Overrides = [],  # noqa: B006
    masks: OptionalPath = None,
    objects: Objects = [],  # noqa: B006
    frames: FrameRange = "",
    region: Region = "",
    colorspace: ColorSpace = None,
) -> None:
    """Decode a video and compute its optical flow.

    This is the first stage of `omni optimize`. Continue with `omni fit` or `omni export`.

    Args:
        video: Video file, folder of frames, or pattern such as shot.####.exr.
        out: Run folder to create or resume.
        config: Preset or YAML file (default: the run's saved settings; for a new run, a preset that
            suits the device). Presets: default (for a GPU), cpu (lower resolution), draft (fastest,
            less accurate), omnimotion (OmniMotion as published by Wang et al., 2023, for a GPU),
            omnimotion-cpu (the same, scaled down).
        overrides: Override one setting, such as data.resolution=384. `omni config` lists them all.
        masks: Object masks that keep tracks on their objects: a folder, a video or one image
            (default: the masks that the run already has). A single image belongs to the frame
            numbered in its file name, or to the first processed frame if the name has no number.
            `none` drops the run's masks or clicks and returns to automatic objects.
        objects: Select an object instead of giving --masks: a point T,Y,X on it or a box
            T,Y0,X0,Y1,X1 around it, as frame index (0 is the first processed frame) and pixels.
            Repeat the option for more objects, which get the labels 1, 2, and so on.
        frames: Frames to process, such as 1001-1096, or 1001-1096x2 for every second one. Image
            sequences use the numbers in their file names; videos start at 0 (default: all).
        region: Process only this rectangle, in pixels. Results still use full-frame coordinates
            (default: the whole frame).
        colorspace: Encoding of input with more than 8 bits. Linear input is converted to display
            values before tracking (default: auto).

    Examples:
        omni preprocess clip.mp4 -o runs/clip
    """
    from omni.pipeline.dense import warn_if_outdated
    from omni.pipeline.stages import preprocess_video

    run = preprocess_video(
        _resolve_video(video),
        run=out,
        config=config,
        overrides=_merge_overrides(overrides, frames, colorspace, region),
        masks=masks,
        objects=objects,
    )
    warn_if_outdated(run)


def fit(
    run: RunFolder,
    /,
    config: ConfigSource = None,
    overrides: Overrides = [],  # noqa: B006
    engine: Engine = None,
    jobs: OptionalInt = None,
    address: Address = None,
    gpus_per_job: GpuCount = None,
    cpus_per_job: OptionalInt = None,
    memory_per_job: MemorySize = None,
    time: TimeLimit = None,
    partition: Partition = None,
) -> None:
    """Fit the canonical volume of a preprocessed run.

    This is the second stage of `omni optimize`. An interrupted fit resumes from its checkpoint.

    Args:
        run: Run folder created by `omni preprocess` or `omni track`.
        config: Preset name or YAML file (default: the run's saved settings). Presets: default (for
            a GPU), cpu (lower resolution), draft (fastest, less accurate), omnimotion (OmniMotion
            as published by Wang et al., 2023, for a GPU), omnimotion-cpu (the same, scaled down).
        overrides: Override one setting, such as optim.steps=500. `omni config` lists them all.
        engine: Fit the windows of a long video on this machine, on an existing Ray
            cluster, or as Slurm jobs (default: local).
        jobs: Number of cluster jobs at once (default: as many as fit on Ray, 8 on Slurm).
        address: Address of the Ray cluster (default: detected).
        gpus_per_job: GPUs per cluster job (default: 1 with device=cuda or if the Ray cluster has
            GPUs, otherwise 0).
        cpus_per_job: CPU cores per cluster job (default: 4 on Slurm, divided evenly on Ray).
        memory_per_job: Memory per cluster job, such as 16G (default: set by the cluster).
        time: Time limit per Slurm job, such as 90m or 12:00:00 (default: 4h).
        partition: Slurm partition (default: set by the cluster).

    Examples:
        omni fit runs/clip --set optim.steps=2000
    """
    from omni.pipeline import stages
    from omni.pipeline.dense import warn_if_outdated

    cluster = open_cluster(
        engine,
        jobs,
        address=address,
        gpus_per_job=gpus_per_job,
        cpus_per_job=cpus_per_job,
        memory_per_job=memory_per_job,
        time=time,
        partition=partition,
    )
    warn_if_outdated(stages.fit(run, config=config, overrides=overrides, cluster=cluster))


def _check_dense_options(
    video: Path,
    out: Path | None,
    config: str | None,
    overrides: list[str],
    numbers: tuple[int, ...],
    every: int | None,
    grid: int | None,
    label: int | None,
) -> None:
    """Raise `OmniError` for invalid options of --dense now, instead of after the fit."""
    from omni.io.video.source import open_configured_video
    from omni.pipeline.checks import check_label, check_stride
    from omni.pipeline.grid import check_every
    from omni.pipeline.inputs import default_folder
    from omni.pipeline.settings import resolve_settings

    check_every(every, len(numbers))
    check_stride(grid)
    check_label("--label", label)
    if numbers:
        settings = resolve_settings(default_folder(video, out), config, overrides)
        timeline = open_configured_video(video, settings.data).timeline
        for number in numbers:
            timeline.index(number)


def _merge_overrides(
    overrides: list[str], frames: str, colorspace: str | None, region: str
) -> list[str]:
    """Append the settings that have dedicated options to the `--set` overrides."""
    optional_arg = {"data.frames": frames, "data.region": region, "data.colorspace": colorspace}
    for key in optional_arg.keys() & {text.partition("=")[0].strip() for text in overrides}:
        reject_options(
            f"--set {key} is also given", **{key.removeprefix("data."): optional_arg[key]}
        )
    return [*overrides, *(f"{name}={value}" for name, value in optional_arg.items() if value)]


def _resolve_video(video: Path) -> Path:
    """Expand a pattern such as `*.mp4`, which must match a single video."""
    from omni.io.video.source import expand_video_glob

    matches = expand_video_glob(video)
    if len(matches) > 1:
        raise OmniError(f"{video} matches {len(matches)} videos: give one, or use `omni batch`")
    return matches[0]
