"""Commands that write tracks and motion maps for other programs."""

from collections import Counter
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from functools import cache
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Any, Literal

from omni.command import loading_libraries, print_result, public_command
from omni.errors import OmniError, reject_options
from omni.options import (
    Arg,
    Device,
    FormatOptions,
    FrameNumbers,
    FrameSize,
    MapKind,
    OutputFile,
    PythonOnly,
    QueryOptions,
    RunFolder,
    TracksFile,
)

if TYPE_CHECKING:
    import numpy as np

    from omni.io.tracks.api import Tracks
    from omni.io.tracks.queries import Queries
    from omni.pipeline.run import Run

__all__ = ["convert", "export", "export_maps"]


@dataclass(frozen=True)
class TrackOptions:
    """Which grid points are exported, and how they are tracked.

    Attributes:
        frame: Frame numbers in which the grid is placed (default: the first frame). Cuts in the
            video are detected automatically, and without --dense each shot after a cut gets its own
            grid by default.
        every: Place the grid in every Nth processed frame, starting at --frame.
        grid: Grid spacing in pixels (default: the setting output.grid, or 1 with --dense).
        masks: Track only grid points within these masks: a folder, a video or one image. An image
            without a frame number in its name applies to every frame.
        label: Track only grid points on the object with this label, in --masks, in the run's masks
            or as numbered by `omni segment`.
        cover: Add points in other frames, so that newly visible areas are tracked too.
        dense: Track every pixel, or every Nth pixel with --grid N. The size is printed first, and
            an interrupted export resumes.
        all_arrays: With --dense, also write the probabilities and error ellipses to .npz and .zarr
            files, and sigma in single precision: 30 bytes per position instead of 12.
        compress: With --dense, round the positions to 1/64 px and sigma to within 7 percent, and
            compress the .npz file to under a half. numpy.load still reads it.
        exact: With --dense or .flo files, track each pixel on its own instead of interpolating
            where the motion is smooth. This is slower.
        times: Frame indices at which to output positions. They may be fractional, such as 2.5
            (default: every frame).
        stabilize: Remove the camera motion from the positions, relative to the first frame.
    """

    frame: FrameNumbers = ()
    every: int | None = None
    grid: int | None = None
    masks: Path | None = None
    label: int | None = None
    cover: bool = False
    dense: bool = False
    all_arrays: bool = False
    compress: bool = False
    exact: bool = False
    times: Annotated[tuple[float, ...], Arg(metavar="T ...")] = ()
    stabilize: bool = False

    @property
    def placement(self) -> dict[str, Any]:
        """The options that place the grid, which are None unless they are given."""
        frame = self.frame or None
        return {"frame": frame, "every": self.every, "masks": self.masks, "label": self.label}

    def select_times(self) -> "np.ndarray | None":
        """Return the (T,) output times, or None for every frame."""
        import numpy as np

        return np.asarray(self.times, np.float32) if self.times else None


@public_command
def export(
    run: RunFolder,
    /,
    out: OutputFile,
    *,
    queries: QueryOptions,
    tracking: TrackOptions,
    map: MapKind | None = None,
    reference: int | None = None,
    v_down: bool = False,
    formatting: FormatOptions,
    edits: bool = True,
    source: Literal["auto", "fused", "field"] = "auto",
    device: Device = None,
    order: PythonOnly[Literal["tyx", "txy"]] = "tyx",
    transform: PythonOnly[Callable[["Tracks"], "Tracks"] | None] = None,
) -> list[Path]:
    """Export tracks, flow or motion maps for another program.

    By default, writes the run's own tracks: its saved points or else a grid, and every track that
    was corrected or named. Frame numbers (--frame, --reference) are those of the source, such as
    1001 for shot.1001.exr. The frame index T counts processed frames from 0.

    Args:
        out: Output file. The extension selects the format: .npz, .csv, .parquet, .zarr, .nk (Nuke),
            .txt (3DEqualizer), .py (Blender), .db (COLMAP), .h5 (DeepLabCut), .pkl (TAP-Vid), .rrd
            (Rerun) or .usdc (USD). With --map, use NAME.####.exr. NAME.####.flo writes the flow
            from the --reference frame to every frame, in the Middlebury format.
        map: Write one EXR map per frame instead of tracks. stmap warps each frame onto the
            reference frame, and stmap_back does the reverse. motion holds vectors to the adjacent
            frames, and smartvector to more distant frames. sigma is the position uncertainty and
            visibility the probability of being visible.
        reference: Number of the reference frame for --map and .flo files (default: the first).
        v_down: Make the vertical component of --map smartvector point down instead of up.
        edits: Apply the manual corrections from `omni view` and `omni edit`.
        source: Tracking method. fused combines the run's long tracks with its fitted motion field,
            field uses the field alone, and auto uses the setting output.source.
        order: In Python only, the convention of an array of queries; see `Run.tracks`.
        transform: In Python only, a function applied to the tracks before they are written. It must
            keep their number and times, and may be called on batches of compact tracks.

    Returns:
        The paths of the written files.

    Raises:
        OmniError: An option is invalid, the format or its library is unavailable, the run cannot be
            loaded, or a file cannot be written.

    Examples:
        omni export runs/clip -o tracks.csv --grid 16
        omni export runs/clip -o tracker.nk --points 0,240,320 --names nose
        omni export runs/clip -o dense.npz --dense --every 8
        omni export runs/clip -o "flow/####.flo"
        omni export runs/clip -o "maps/st.####.exr" --map stmap
    """
    from omni.io.exr_maps import check_exr_pattern
    from omni.io.tracks.queries import apply_order
    from omni.pipeline import check_inputs, protect_inputs
    from omni.tracking.grid import check_stride

    def select_tracker(loaded: "Run") -> "Run":
        return (loaded if edits else loaded.uncorrected()).with_source(source)

    track_options = {**vars(queries), **vars(tracking), "transform": transform, **vars(formatting)}
    protect_inputs(out, run, queries.queries, tracking.masks, formatting.images)
    is_flow = out.suffix.lower() == ".flo" and not formatting.format
    check_stride(tracking.grid)
    points = None
    if map is not None:
        unused = track_options | {"grid": None}
        reject_options("--map writes images, not tracks", **unused, no_edits=not edits)
        check_exr_pattern(out)
    elif is_flow:
        unused = track_options | dict.fromkeys(["exact", "times", "visible_only"])
        reason = ".flo files hold the flow of every pixel of the --reference frame"
        reject_options(reason, **unused, v_down=v_down)
    else:
        reject_options("map options need --map", reference=reference, v_down=v_down)
        points = apply_order(queries.select(), order)
        _check_track_options(out, points, tracking, formatting)
        if transform:
            reject_options("a transform is given", stabilize=tracking.stabilize)
    check_inputs(
        run=run, device=device, queries=points, masks=tracking.masks, images=formatting.images
    )
    start = None if reference is None else _to_index(run, reference)
    with loading_libraries():
        from omni.pipeline.loading import as_run
        from omni.pipeline.outputs import exports

    if map is not None:
        paths = exports.export_motion_maps(
            run,
            out,
            map,
            reference=start,
            grid=tracking.grid,
            down=v_down,
            source=source,
            device=device,
        )
    elif is_flow:
        paths = exports.export_flow(
            select_tracker(as_run(run, device)),
            out,
            start or 0,
            times=tracking.select_times(),
            visible_only=formatting.visible_only,
            exact=tracking.exact,
        )
    else:
        loaded = as_run(run, device)
        if tracking.stabilize:
            transform = _make_stabilizer(loaded)
        _write_tracks(select_tracker(loaded), out, points, tracking, formatting, transform)
        paths = [out]
    print_result(f"{paths[0]} to {paths[-1].name}" if map or paths[1:] else paths[0])
    return paths


def export_maps(
    run: "Run | Path | str", out: Path | str, kind: MapKind, **options: Any
) -> list[Path]:
    """Write one EXR map per frame, as `export(run, out, map=kind, **options)` does."""
    return export(run, out, map=kind, **options)


def _to_index(run: "Run | Path", number: int) -> int:
    """Return the index of a source frame number, without loading the run's fit."""
    from omni.storage.store import Store

    store = Store.open(run) if isinstance(run, Path) else run.store
    return store.timeline.index(number)


def _check_track_options(
    out: Path, queries: "Queries", tracking: TrackOptions, formatting: FormatOptions
) -> None:
    """Raise `OmniError` for options that contradict each other or the format of `out`."""
    import numpy as np

    from omni.io.tracks.naming import check_name_count
    from omni.io.tracks.registry import check_replaceable, find_format

    _check_names(formatting.names)
    if isinstance(queries, np.ndarray):
        check_name_count(formatting.names, len(queries))
    if tracking.dense:
        reason = "--dense tracks the pixels of a grid"
        reject_options(reason, queries=queries, cover=tracking.cover, names=formatting.names)
    else:
        reject_options("--exact applies only to --dense exports", exact=tracking.exact)
        reject_options("--dense is not given", compress=tracking.compress)
    if tracking.cover:
        reject_options("--cover looks for points in every frame", times=tracking.times)
    if queries is not None:
        grid = None if tracking.cover else tracking.grid
        reject_options("explicit points replace the grid", **tracking.placement, grid=grid)
    check_replaceable(out, formatting.format)
    file_format = find_format(out, formatting.format)
    file_format.writer()  # Fail early if an optional library is missing.
    file_format.check_options(**formatting.to_arguments(), compress=tracking.compress)
    if not tracking.dense or file_format.dense_arrays != "either":
        reject_options(
            "only dense .npz and .zarr files omit arrays", all_arrays=tracking.all_arrays
        )


def _write_tracks(
    run: "Run",
    out: Path,
    queries: "Queries",
    tracking: TrackOptions,
    formatting: FormatOptions,
    transform: "Callable[[Tracks], Tracks] | None",
) -> None:
    """Write the tracks of the queries, or of the grid that the options select."""
    from omni.io.tracks.registry import find_format
    from omni.pipeline.outputs.exports import export_dense, export_tracks, place_grid

    frames = [run.store.timeline.index(number) for number in tracking.frame] or None
    stride = tracking.grid or (1 if tracking.dense else run.config.output.grid)
    grid = place_grid(run, stride, **tracking.placement | {"frame": frames})
    if find_format(out, formatting.format).name == "shape_of_motion":
        # The writer would notice only after the tracking.
        reason = "Shape of Motion reads tracks between the pixels of all pairs of frames"
        reject_options(reason, times=tracking.times, stabilize=transform)
        if sorted(grid.frames) != list(range(run.store.num_frames)):
            raise OmniError(f"{reason}: give --every 1, without --frame, --points or --queries")
    options = formatting.to_arguments()
    options.update(times=tracking.select_times(), transform=transform)
    if tracking.dense:
        options.update(all_arrays=tracking.all_arrays, compress=tracking.compress)
        export_dense(run, out, grid, exact=tracking.exact, **options)
    else:
        is_placed = any(value is not None for value in tracking.placement.values())
        points = grid if is_placed else queries
        export_tracks(run, out, points, stride=tracking.grid, cover=tracking.cover, **options)


def _check_names(names: Sequence[str]) -> None:
    """Raise `OmniError` if the track names are not unique."""
    for name, count in Counter(names).items():
        if name and count > 1:
            raise OmniError(f"{count} tracks are named {name!r}: give unique --names")


def _make_stabilizer(run: "Run") -> "Callable[[Tracks], Tracks]":
    """Return a function that removes the camera motion from tracks.

    The motion is estimated on first use, so that `export` reports invalid options before that.
    """
    from omni.apps.stabilize import estimate_transforms

    estimate = cache(lambda: estimate_transforms(run))
    return lambda tracks: estimate().apply_to_tracks(tracks)


@public_command
def convert(
    tracks: TracksFile,
    /,
    out: OutputFile,
    *,
    size: FrameSize = None,
    formatting: FormatOptions,
    edits: bool = True,
) -> None:
    """Convert a file of tracks to another format.

    Args:
        tracks: Tracks (.npz) from omni, CoTracker, TAPIR or MoSca.
        out: Output file. The extension selects the format; see `omni export --help`.
        size: Frame size in pixels, if the input file does not record it.
        edits: Give a run's own file of tracks the manual corrections that the run has now.

    Raises:
        OmniError: The format or its library is unavailable, or a file cannot be read or written.

    Examples:
        omni convert runs/clip/tracks.npz -o tracks.csv
        omni convert cotracker.npz -o tracker.nk --size 1080 1920
    """
    from omni.io.protection import ProtectedInputs
    from omni.io.tracks.registry import find_format
    from omni.pipeline.outputs.track_loading import load_corrected_tracks

    ProtectedInputs(tracks, formatting.images).check_output(out)
    find_format(out, formatting.format).writer()
    _check_names(formatting.names)
    loaded = load_corrected_tracks(tracks, size, edits)
    if loaded.size != size:
        reject_options(f"{tracks} already records the frame size {loaded.size}", size=size)
    loaded.save(out, **formatting.to_arguments())
    print_result(out)
