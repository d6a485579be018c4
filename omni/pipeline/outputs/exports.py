"""Export the tracks and dense motion maps of a run for other programs."""

from collections import Counter
from collections.abc import Callable, Sequence
from dataclasses import replace
from pathlib import Path
from typing import Any, Literal

import numpy as np

from omni.config import TrackSource
from omni.errors import OmniError, reject_options
from omni.geometry.queries import QueryOrder, check_frames, check_times
from omni.io.exr_maps import check_exr_pattern, write_maps
from omni.io.images.numbering import format_frame_path, warn_about_leftovers
from omni.io.mask_arrays import MaskSource
from omni.io.protection import ProtectedInputs
from omni.io.tracks.api import Tracks
from omni.io.tracks.queries import Queries, apply_order, read_queries
from omni.io.tracks.registry import check_replaceable, default_track_names, find_format
from omni.pipeline.loading import as_run, open_preprocessed, protect_inputs
from omni.pipeline.outputs.covering import cover_video
from omni.pipeline.outputs.dense import write_dense
from omni.pipeline.run import Run
from omni.runtime.arguments import validate_arguments
from omni.runtime.files import make_folder
from omni.runtime.progress import progress_bar, with_progress
from omni.storage.layout import RunPaths
from omni.storage.report import record_stage
from omni.tracking.grid import Frames, check_stride, select_grid
from omni.tracking.motion_maps import (
    MapKind,
    compute_dense_maps,
    compute_inverse_stmaps,
    compute_motion_vectors,
    compute_smart_vectors,
)
from omni.tracking.pixel_flow import iter_pixel_flows
from omni.tracking.visibility.lost_tracks import warn_about_lost_tracks

__all__ = ["convert", "export", "export_flow", "export_maps"]


@validate_arguments
def export(
    run: Run | Path | str,
    path: Path | str | None,
    queries: Queries = None,
    frame: Frames = None,
    grid: int | None = None,
    dense: bool = False,
    exact: bool = False,
    times: np.ndarray | None = None,
    label: int | None = None,
    covering: bool = False,
    transform: Callable[[Tracks], Tracks] | None = None,
    edits: bool = True,
    source: TrackSource | Literal["auto"] = "auto",
    device: str | None = None,
    every: int | None = None,
    masks: MaskSource = None,
    order: QueryOrder = "tyx",
    all_arrays: bool = False,
    **options: Any,
) -> Run:
    """Track points and write them in the format that the file extension selects.

    Args:
        run: Open run or run folder. A run without a fit tracks with optical flow alone.
        path: Output file. None updates `tracks.npz` in the run folder.
        queries: (N, 3) points (t, y, x), or a CSV or .npz file of points. Defaults to a grid.
        frame: Index or indices of the frames of the grid. See `Run.queries` for the default.
        grid: Grid spacing in original pixels. Defaults to `output.grid`, or to 1 with `dense`.
        dense: Whether to write the tracks of `Run.dense`. They are streamed to disk, and an
            interrupted export resumes.
        exact: With `dense`, whether to track every pixel as a sparse query; see `Run.dense`.
        times: (T,) output times in frames, which may be fractional. Defaults to every frame.
        label: Mask value of the object to which the grid is restricted.
        covering: Whether to add points in other frames to cover newly visible areas.
        transform: Function applied to the tracks before they are written, for example to remove the
            camera motion. It must keep their number and times, and may be called on batches.
        edits: Whether to apply manual corrections. Rejected tracks are omitted (or marked as not
            visible with `dense`), and a split adds a track.
        source: Source of the tracks; see `Run.with_source`.
        device: Compute device (auto, cpu, cuda, cuda:N or mps). Defaults to the run's setting.
        every: Also place the grid in every k-th frame after `frame`.
        masks: Masks to which the grid is restricted; see `Run.dense`.
        order: Convention of an array of queries; see `Run.tracks`.
        all_arrays: Whether a dense .npz or .zarr file holds every array. By default, it holds
            compact tracks (see `Tracks`), and `transform` receives those.
        **options: Format options for `Tracks.save`.

    Returns:
        The run.

    Raises:
        OmniError: An argument is invalid, the format or its library is unavailable, the run cannot
            be loaded, or the file cannot be written.
    """
    queries, names = apply_order(queries, order), _check_names(options.get("names"))
    placement: dict[str, Any] = {"frame": frame, "every": every, "masks": masks, "label": label}
    if dense:
        reject_options(
            "--dense tracks the pixels of a grid", queries=queries, cover=covering, names=names
        )
    else:
        reject_options("--exact applies only to --dense exports", exact=exact)
    if covering:
        reject_options("--cover looks for points in every frame", times=times)
    if queries is not None:
        reject_options(
            "explicit points replace the grid", **placement, grid=None if covering else grid
        )
    check_stride(grid)
    path = _check_output(run, path, queries, masks, options)
    file_format = find_format(path, options.get("format", ""))
    file_format.writer()  # Fail early if an optional library is missing.
    file_format.check_options(**options)
    if not dense or file_format.dense_arrays != "either":
        reject_options("only dense .npz and .zarr files omit arrays", all_arrays=all_arrays)

    loaded = as_run(run, device)
    opened = (loaded if edits else loaded.uncorrected()).with_source(source)
    store, output = opened.store, opened.config.output
    stride = grid or (1 if dense else output.grid)
    selected = select_grid(
        store, lambda: opened.video, stride, default_frame=output.frame, **placement
    )
    if file_format.name == "shape_of_motion":  # the writer would notice only after the tracking
        _check_frame_pairs(selected.frames, store.num_frames, times, transform)
    make_folder(path.parent)
    with record_stage(opened.folder, "export") as record:
        if dense:
            write_dense(opened, selected, path, exact, times, transform, all_arrays, **options)
            return loaded
        if isinstance(queries, Path | str):
            points, file_names = read_queries(queries, store.timeline, store.video_size)
            names = names or file_names
        elif queries is None and any(value is not None for value in placement.values()):
            points = np.concatenate([frame_points for _, frame_points in selected])
        else:
            points = opened.queries(queries, grid)
        if names and len(names) != len(points):
            raise OmniError(f"there are {len(names)} names for {len(points)} tracks: give one each")
        tracks, manual_names = _track_corrected(opened, points, times)
        rules = opened.predictor.rules
        record["lost_tracks"] = [] if queries is None else warn_about_lost_tracks(tracks, rules)
        if covering:
            tracks = cover_video(opened, stride, tracks)
        if (names := names or manual_names) and file_format.supports("names"):
            options["names"] = _assign_names(points, names, tracks)
        tracks = transform(tracks) if transform else tracks
        # The path was checked above, and may be the tracks.npz that the run itself writes.
        replace(tracks, output_guard=None).save(path, **options)
    return loaded


def _check_output(
    run: Run | Path | str,
    path: Path | str | None,
    queries: Queries,
    masks: MaskSource,
    options: dict[str, Any],
) -> Path:
    """Return the file that `export` writes; raise `OmniError` if it must not be replaced."""
    if path is None:
        path = RunPaths(run.folder if isinstance(run, Run) else Path(run)).tracks
        ProtectedInputs(queries).check_folders([path.parent], [path.name])
    else:
        protect_inputs(path, run, queries, masks, options.get("images"))
    check_replaceable(Path(path), options.get("format", ""))
    return Path(path)


def _check_frame_pairs(
    frames: Sequence[float], num_frames: int, times: np.ndarray | None, transform: object
) -> None:
    """Raise `OmniError` unless the tracks lead from the pixels of every frame to every frame."""
    reason = "Shape of Motion reads tracks between the pixels of all pairs of frames"
    reject_options(reason, times=times, stabilize=transform)
    if sorted(frames) != list(range(num_frames)):
        raise OmniError(f"{reason}: give --every 1, without --frame, --points or --queries")


def _track_corrected(
    run: Run, points: np.ndarray, times: np.ndarray | None
) -> tuple[Tracks, Sequence[str] | None]:
    """Track (N, 3) queries without the rejected ones, and with those that a split adds.

    Returns:
        The tracks, and the N names that were given by edits, or None if there is none.
    """
    corrections = run.predictor.corrections
    active_points, names = (
        corrections.update_queries(points),
        corrections.get_labels("name", points),
    )
    with progress_bar("export", len(active_points), unit="tracks") as bar:
        tracks = run.predictor.tracks(active_points, times, bar.update)
    return tracks, names if any(names) else None


@validate_arguments
def _check_names(names: Sequence[str] | None) -> Sequence[str] | None:
    """Return the track names as a list; raise `OmniError` if they are not unique."""
    for name, count in Counter(names or ()).items():
        if name and count > 1:
            raise OmniError(f"{count} tracks are named {name!r}: give unique --names")
    return names


def _assign_names(points: np.ndarray, names: Sequence[str], tracks: Tracks) -> list[str]:
    """Match the names of (N, 3) queries to their tracks; added tracks get default names."""
    names_by_query: dict[tuple[float, ...], list[str]] = {}
    for point, name in zip(np.asarray(points, np.float32).tolist(), names, strict=True):
        names_by_query.setdefault(tuple(point), []).append(name)
    return [
        (names_by_query[key].pop(0) if names_by_query.get(key := tuple(point)) else "")
        or default_name
        for point, default_name in zip(
            tracks.query_points.tolist(), default_track_names(tracks), strict=True
        )
    ]


@validate_arguments
def convert(
    tracks: Path | str, path: Path | str, size: tuple[int, int] | None = None, **options: Any
) -> None:
    """Convert a file of tracks to another format.

    Args:
        tracks: Tracks (.npz) from omni, CoTracker, TAPIR or MoSca.
        path: Output file, whose extension selects the format.
        size: Frame size (H, W), if the input does not record it.
        **options: Format options for `Tracks.save`.

    Raises:
        OmniError: The format or its library is unavailable, or a file cannot be read or written.
    """
    ProtectedInputs(tracks, options.get("images")).check_output(path)
    find_format(Path(path), options.get("format", "")).writer()
    _check_names(options.get("names"))
    loaded = Tracks.load(tracks, size)
    if loaded.size != size:
        reject_options(f"{tracks} already records the frame size {loaded.size}", size=size)
    loaded.save(path, **options)


@validate_arguments
def export_maps(
    run: Run | Path | str,
    pattern: Path | str,
    kind: MapKind,
    reference: int | None = None,
    grid: int | None = None,
    down: bool = False,
    source: TrackSource | Literal["auto"] = "auto",
    device: str | None = None,
) -> list[Path]:
    """Write one EXR map per frame for compositing; see `omni.tracking.motion_maps`.

    Args:
        run: Open run or run folder.
        pattern: `NAME.####.exr` or `NAME.%04d.exr`, filled with the source's frame numbers.
        kind: Type of map.
        reference: Index of the reference frame. Defaults to the first frame.
        grid: Spacing in original pixels of the tracks from which maps are interpolated. Defaults to
            about one pixel at the processing resolution. Motion and smart vectors use no tracks.
        down: Whether the vertical component of smart vectors points down instead of up.
        source: Source of the tracks; see `Run.with_source`.
        device: Compute device (auto, cpu, cuda, cuda:N or mps). Defaults to the run's setting.

    Returns:
        The paths of the written files.

    Raises:
        OmniError: An argument is invalid, the run cannot be loaded, or a file cannot be written.
    """
    protect_inputs(pattern, run)
    pattern = Path(pattern)
    check_exr_pattern(pattern)
    check_stride(grid)
    if kind in ("motion", "smartvector"):
        reject_options(
            f"--map {kind} is not computed from tracks", source=source != "auto", grid=grid
        )
        reject_options(f"--map {kind} has no reference frame", reference=reference)
    if kind != "smartvector":
        reject_options("only --map smartvector can be flipped", v_down=down)
    make_folder(pattern.parent)
    if kind == "motion":
        reject_options("the motion map copies stored optical flow", device=device)
        store = (run if isinstance(run, Run) else open_preprocessed(Path(run))).store
        return write_maps(pattern, store.timeline.numbers, compute_motion_vectors(store), half=True)
    opened = as_run(run, device).with_source(source)
    if kind == "smartvector":
        maps, refined = compute_smart_vectors(opened.predictor, down), None
    else:
        frame, region = reference or 0, opened.store.region
        check_frames([frame], opened.store.num_frames)
        stride = grid or max(1, round(1 / region.scale))
        points = region.grid_queries(frame, stride)
        with progress_bar("tracking the grid", len(points), unit="tracks") as bar:
            tracks = opened.pixel_predictor(stride).tracks(points, None, bar.update)
        refined = tracks.refined
        if kind == "stmap_back":
            maps = compute_inverse_stmaps(tracks, stride, region)
        else:
            maps = compute_dense_maps(tracks, stride, kind, region)
    with progress_bar(kind, opened.store.num_frames, unit="frames") as bar:
        return write_maps(
            pattern, opened.store.timeline.numbers, with_progress(maps, bar.update), refined=refined
        )


@validate_arguments
def export_flow(
    run: Run | Path | str,
    pattern: Path | str,
    reference: int = 0,
    times: np.ndarray | None = None,
    visible_only: bool = False,
    exact: bool = False,
) -> list[Path]:
    """Write the flow from one frame to others as Middlebury files; see `Run.flow`.

    Args:
        run: Open run or run folder.
        pattern: `NAME.####.flo`, filled with the source frame number of each target, or a plain
            file name for a single target.
        reference: Index of the frame in which the flow starts.
        times: (T,) indices of the target frames. Defaults to every frame.
        visible_only: Whether to mark the pixels that are not visible in the target as unknown.
        exact: Whether to track every pixel as a sparse query; see `Run.dense`.

    Returns:
        The paths of the written files.

    Raises:
        OmniError: An argument is invalid, the run cannot be loaded, or a file cannot be written.
    """
    protect_inputs(pattern, run)
    opened, pattern = as_run(run), Path(pattern)
    store = opened.store
    check_frames([reference], store.num_frames)
    times = check_times(np.arange(store.num_frames) if times is None else times, store.num_frames)
    numbers = store.timeline.at(times).numbers
    paths = [format_frame_path(pattern, number) for number in numbers]
    if len(set(paths)) < len(paths) or (pattern not in paths and (times % 1).any()):
        raise OmniError(
            f"{pattern} does not give each target its own file: use NAME.####.flo with distinct "
            "whole frames, or NAME.flo with a single one of --times"
        )
    make_folder(pattern.parent)
    tracker = opened.pixel_predictor(1, exact)
    flows = iter_pixel_flows(tracker, store.region, reference, times.tolist())
    for path, flow in zip(paths, flows, strict=True):
        flow.save(path, visible_only)
    warn_about_leftovers(pattern, numbers)
    return paths
