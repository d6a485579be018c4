"""Export the tracks and dense motion maps of a run for other programs.

`omni.export` describes the options. Whoever passes a path first checks it with `protect_inputs`.
"""

import logging
from collections.abc import Callable, Iterator, Sequence
from dataclasses import replace
from pathlib import Path
from typing import Any, Literal

import numpy as np

from omni.config import TrackSource
from omni.correspondences.flow.graph import FlowGraph
from omni.errors import OmniError, reject_options
from omni.geometry.queries import check_frames, check_times
from omni.io.exr_maps import convert_to_stored, write_maps
from omni.io.flo import convert_flow
from omni.io.images.numbering import format_frame_path, warn_about_leftovers
from omni.io.tracks.api import Tracks
from omni.io.tracks.naming import check_name_count
from omni.io.tracks.queries import Queries, read_valid_queries
from omni.io.video.stored_raster import find_raster
from omni.options import MapKind
from omni.pipeline.loading import as_run, open_preprocessed
from omni.pipeline.outputs.covering import cover_video
from omni.pipeline.outputs.dense import write_dense
from omni.pipeline.own_tracks import (
    NamedQueries,
    add_edited_queries,
    name_queries,
    read_saved_queries,
)
from omni.pipeline.run import Run
from omni.runtime.files import make_folder
from omni.runtime.progress import progress_bar, with_progress
from omni.storage.report import record_stage
from omni.storage.store import Store
from omni.tracking.grid import Frames, Grid, select_grid
from omni.tracking.lost_tracks import warn_about_lost_tracks
from omni.tracking.motion_maps import (
    compute_dense_maps,
    compute_inverse_stmaps,
    compute_motion_vectors,
    compute_smart_vectors,
)
from omni.tracking.pixel_flow import iter_pixel_flows

__all__ = [
    "export_dense",
    "export_flow",
    "export_motion_maps",
    "export_tracks",
    "place_grid",
]

log = logging.getLogger(__name__)


def place_grid(run: Run, stride: int, *, frame: Frames = None, **selection: Any) -> Grid:
    """Place a grid in the frames of these indices; `select_grid` takes the `selection`."""
    default_frame = run.config.output.frame
    if selection.get("label") is not None and selection.get("masks") is None:
        run.find_objects()
    return select_grid(run.store, lambda: run.video, stride, frame, default_frame, **selection)


def export_tracks(
    run: Run,
    path: Path,
    queries: Queries | Grid = None,
    *,
    stride: int | None = None,
    times: np.ndarray | None = None,
    cover: bool = False,
    transform: Callable[[Tracks], Tracks] | None = None,
    **options: Any,
) -> None:
    """Track points, and write them with the `options` of `Tracks.save`.

    Without `queries`, they are a grid with a spacing of `stride` pixels, or else the run's own
    tracks. `cover` adds points at that spacing. Rejected tracks are omitted, and a split adds one.

    Raises:
        OmniError: All the points were rejected, or the file cannot be written.
    """
    table = None
    if isinstance(queries, Path | str):
        store = run.store
        table = NamedQueries.of(*read_valid_queries(queries, store.timeline, store.region, store))
    run = run.freeze_edits(table, warn=True)
    is_grid = queries is None or isinstance(queries, Grid)
    names = options.pop("names", None)
    make_folder(path.parent)
    with record_stage(run.folder, "export") as record:
        if table:
            points = table.points
            names = names or table.names
        elif isinstance(queries, Grid):
            points = np.concatenate([frame_points for _, frame_points in queries])
        elif queries is None and stride is None:
            saved = read_saved_queries(run)
            is_grid = saved is None
            points, own_names = add_edited_queries(run, *(saved or (run.queries(), None)))
            if names and not (is_rejected := run.corrections.is_rejected(points)).all():
                points = points[~is_rejected]
            names = names or own_names
        else:
            points = run.queries(queries, stride=stride)
        active_points = run.corrections.update_queries(points)
        if len(points) and not len(active_points):
            raise OmniError(
                f"all {len(points)} tracks to export were rejected: undo that with `omni edit "
                f"{run.folder} --undo`, or add --no-edits"
            )
        check_name_count(names or (), len(points))
        with progress_bar("export", len(active_points), unit="tracks") as bar:
            tracks = run.predictor.tracks(active_points, times, bar.update)
        record["lost_tracks"] = [] if is_grid else warn_about_lost_tracks(tracks, run.scene)
        if cover:
            tracks = cover_video(run, stride or run.config.output.grid, tracks)
        names = _assign_names(run, points, names, tracks)
        tracks = transform(tracks) if transform else tracks
        tracks = tracks.with_names(names) if any(names) else tracks
        # The caller has checked the path.
        replace(tracks, output_guard=None).save(path, **options)


def export_dense(run: Run, path: Path, grid: Grid, **options: Any) -> None:
    """Stream the tracks of a grid to a file with the `options` of `write_dense`."""
    make_folder(path.parent)
    with record_stage(run.folder, "export"):
        write_dense(run, grid, path, **options)


def _assign_names(
    run: Run, points: np.ndarray, names: Sequence[str] | None, tracks: Tracks
) -> list[str]:
    """Return each track's name among those of (N, 3) queries, or else in the run, or ""."""
    assigned = name_queries(run, tracks.query_points)
    if names:
        names_by_query: dict[tuple[float, ...], list[str]] = {}
        for point, name in zip(np.asarray(points, np.float32).tolist(), names, strict=True):
            names_by_query.setdefault(tuple(point), []).append(name)
        for index, point in enumerate(tracks.query_points.tolist()):
            if unused_names := names_by_query.get(tuple(point)):
                assigned[index] = unused_names.pop(0) or assigned[index]
    return assigned


def export_motion_maps(
    run: Run | Path,
    pattern: Path,
    kind: MapKind,
    *,
    reference: int | None,
    grid: int | None,
    down: bool,
    source: TrackSource | Literal["auto"],
    device: str | None,
) -> list[Path]:
    """Write one EXR map per frame, and return the paths; see `omni.tracking.motion_maps`.

    Maps are interpolated from tracks that start in the frame of index `reference`, `grid` pixels
    apart. The default is about one pixel at the processing resolution.
    """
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
        opened = run if isinstance(run, Run) else open_preprocessed(run)
        maps = compute_motion_vectors(_open_best_flow(opened, True))
        return _write_for_nuke(pattern, opened.store, kind, maps, half=True)
    opened = as_run(run, device).with_source(source)
    if kind == "smartvector":
        graph = FlowGraph(_open_best_flow(opened, False))
        maps = compute_smart_vectors(
            graph, opened.store.region, opened.optional_field, opened.control_points(), down
        )
        refined = None
    else:
        frame = reference or 0
        region = opened.store.region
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
        maps = with_progress(maps, bar.update)
        return _write_for_nuke(pattern, opened.store, kind, maps, refined=refined)


def _write_for_nuke(
    pattern: Path,
    store: Store,
    kind: MapKind,
    maps: Iterator[dict[str, np.ndarray]],
    **options: Any,
) -> list[Path]:
    """Call `write_maps` with the frame numbers and the pixels that the video has in Nuke."""
    if raster := find_raster(store):
        maps = (convert_to_stored(channels, kind, raster) for channels in maps)
        options["pixel_aspect"] = raster.pixel_aspect
    return write_maps(pattern, store.timeline.count_movie_from_one().numbers, maps, **options)


def export_flow(
    run: Run,
    pattern: Path,
    reference: int,
    *,
    times: np.ndarray | None,
    visible_only: bool,
    exact: bool,
) -> list[Path]:
    """Write the flow from the frame of index `reference` as .flo files, and return their paths."""
    store = run.store
    times = check_times(np.arange(store.num_frames) if times is None else times, store.num_frames)
    numbers = store.timeline.at(times).numbers
    paths = [format_frame_path(pattern, number) for number in numbers]
    if len(set(paths)) < len(paths) or (pattern not in paths and (times % 1).any()):
        raise OmniError(
            f"{pattern} does not give each target its own file: use NAME.####.flo with distinct "
            "whole frames, or NAME.flo with a single one of --times"
        )
    make_folder(pattern.parent)
    tracker = run.pixel_predictor(1, exact=exact)
    flows = iter_pixel_flows(tracker, store.region, reference, times.tolist())
    if raster := find_raster(store):
        flows = (convert_flow(flow, raster) for flow in flows)
    for path, flow in zip(paths, flows, strict=True):
        flow.save(path, visible_only=visible_only)
    warn_about_leftovers(pattern, numbers)
    return paths


def _open_best_flow(run: Run, adjacent_only: bool) -> Store:
    """Return `open_full_flow` or, with a warning, the run's own store if that fails."""
    from omni.pipeline.full_flow import open_full_flow  # imports all of preprocessing

    try:
        return open_full_flow(run, adjacent_only)
    except OmniError as error:
        log.warning("some frames get coarser vectors, because %s", error)
        return run.store
