"""Tracks and maps of a run in files for other programs."""

from collections import Counter
from collections.abc import Sequence
from dataclasses import replace
from pathlib import Path
from typing import Any, Literal

import numpy as np

from omni.config import TrackSource
from omni.editing.motion_maps import (
    MapKind,
    compute_dense_maps,
    compute_inverse_stmaps,
    compute_motion_vectors,
    compute_smart_vectors,
)
from omni.errors import OmniError, reject_options
from omni.evaluation.truth import load_prediction
from omni.io.exr_maps import check_exr_pattern, write_maps
from omni.io.tracks.api import Tracks
from omni.io.tracks.queries import read_queries
from omni.io.tracks.registry import check_replaceable, default_track_names, find_format
from omni.pipeline.checks import check_stride
from omni.pipeline.inputs import Queries
from omni.pipeline.loading import as_run, load, open_preprocessed, protect_inputs
from omni.pipeline.protection import ProtectedInputs
from omni.pipeline.queries import cover_video, label_queries
from omni.pipeline.run import Run
from omni.runtime.arguments import validate_arguments
from omni.runtime.files import make_folder
from omni.runtime.progress import progress_bar
from omni.storage.report import record_stage
from omni.tracking.dense import write_dense

__all__ = ["convert", "export", "export_maps"]


@validate_arguments
def export(
    run: Run | Path | str,
    path: Path | str | None,
    queries: Queries = None,
    frame: int | None = None,
    grid: int | None = None,
    dense: bool = False,
    exact: bool = False,
    times: np.ndarray | None = None,
    label: int | None = None,
    covering: bool = False,
    stabilize: bool = False,
    edits: bool = True,
    source: TrackSource | Literal["auto"] = "auto",
    device: str | None = None,
    **options: Any,
) -> None:
    """Write trajectories of a run, for the program that reads the extension of the file.

    Args:
        run: preprocessed, or its folder, which is only read. Without a fit its flows are followed.
        path: file to write; see docs/formats.md. None updates the run's own `tracks.npz`.
        queries: points to track; files as `omni.io.tracks.queries.read_queries` takes them.
        frame: number of the frame of the grid, as the footage counts; default `output.frame`, and
            one of each other shot, see `Run.queries`.
        grid: stride of the grid in original pixels; default `output.grid`, with `dense` 1.
        dense: every grid pixel; as `.npz` (H', W', T, 2), streamed with bounded memory.
        exact: with `dense`, select each pixel's track among all its candidates.
        times: times in frames of the exported positions, within the video; default every frame.
        label: only the grid points on this object of the masks.
        covering: add points in other frames until everything that is seen has a track near it.
        stabilize: positions as if the camera had not moved since the first frame.
        edits: heed the corrections made by hand. Tracks rejected are left out, but for those of a
            dense export, which are hidden; where a track was split, the other point's is added.
        source: Source of the tracks; see `Run.with_source`.
        device: auto, cpu, cuda or cuda:N. Defaults to the run's setting.
        options: of `Tracks.save`.

    Raises:
        OmniError: unknown format, a missing library or arguments that exclude each other, before
            any work; no such run, not preprocessed, damaged; bad queries or times; or the file
            cannot be written.
    """
    if path is None:
        path = Path(run.folder if isinstance(run, Run) else run, "tracks.npz")
        ProtectedInputs(queries).check_folders([path.parent], [path.name])
    else:
        protect_inputs(path, run, queries, options.get("images"))
    path = Path(path)
    check_stride(grid)
    check_replaceable(path, options.get("format", ""))
    chosen = find_format(path, options.get("format", ""))
    chosen.writer()
    streamed = dense and chosen.name == "npz"
    if dense:
        given = {"queries": queries, "label": label, "cover": covering or None}
        # Pixels go to the file one part after the other, without what `Tracks.save` adds.
        given |= options | {"format": None, "stabilize": stabilize} if streamed else {}
        reject_options("a dense export holds every pixel of a frame", **given)
    else:
        reject_options("this is not a --dense export", exact=exact)
    if covering:
        reject_options("--cover looks for points in every frame", times=times)
    if queries is not None:
        reject_options(
            "explicit points replace the grid",
            frame=frame,
            label=label,
            grid=None if covering else grid,
        )
    chosen.check_options(**options)
    given_names = _check_names(options.get("names"))
    opened = as_run(run, device)
    opened = (opened if edits else opened.uncorrected()).with_source(source)
    output = opened.config.output
    if output.source == "field" and opened.fitted:
        reject_options("field-only tracks have no candidates to select among", exact=exact)
    start = output.frame if frame is None else opened.store.timeline.index(frame)
    make_folder(path.parent)
    with record_stage(opened.folder, "export"):
        if dense:
            points = opened.store.region.grid_queries(start, grid or 1)
            predictor = opened.pixel_predictor(start, len(points), exact)
            if streamed:
                return write_dense(predictor, path, start, grid or 1, times)
            tracks = predictor.tracks(points, times)
            return (opened.transforms().apply_to_tracks(tracks) if stabilize else tracks).save(
                path, **options
            )
        stride = grid or output.grid
        if queries is None and label is None and frame is None:
            queries = opened.queries(stride=stride)
        points, names = _queries(opened, queries, label, start, stride)
        names = given_names or names
        if names and len(names) != len(points):
            raise OmniError(f"there are {len(names)} names for {len(points)} tracks")
        corrections = opened.predictor.corrections
        told = corrections.get_labels("name", points)
        names = names or (told if any(told) else None)
        kept = corrections.update_queries(points)
        with progress_bar("export", len(kept), unit="tracks") as bar:
            tracks = opened.predictor.tracks(kept, times, bar.update)
        if covering:
            tracks = cover_video(opened, stride, tracks)
        if names and chosen.supports("names"):
            options["names"] = _names(points, names, tracks)
        # The path was checked above, and may be the tracks.npz that the run itself writes.
        tracks = replace(tracks, output_guard=None)
        (opened.transforms().apply_to_tracks(tracks) if stabilize else tracks).save(path, **options)


def _queries(
    run: Run, queries: Queries, label: int | None, frame: int, stride: int
) -> tuple[np.ndarray, Sequence[str] | None]:
    """Queries `(N, 3)` as `export` takes them, and their names where a table has some."""
    if label is not None:
        return label_queries(run, label, frame, stride), None
    if queries is None:
        return run.store.region.grid_queries(frame, stride), None
    return (queries, None) if isinstance(queries, np.ndarray) else read_queries(queries)


@validate_arguments
def _check_names(names: Sequence[str] | None) -> Sequence[str] | None:
    """Return the track names as a list; raise `OmniError` if they are not unique."""
    for name, count in Counter(names or ()).items():
        if name and count > 1:
            raise OmniError(f"{count} tracks are named {name!r}: give unique --names")
    return names


def _names(points: np.ndarray, names: Sequence[str], tracks: Tracks) -> list[str]:
    """The names of queries `(N, 3)` for the tracks that begin at them; those added are numbered."""
    left: dict[tuple[float, ...], list[str]] = {}
    for point, name in zip(np.asarray(points, np.float32).tolist(), names, strict=True):
        left.setdefault(tuple(point), []).append(name)
    return [
        (left[key].pop(0) if left.get(key := tuple(point)) else "") or numbered
        for point, numbered in zip(
            tracks.query_points.tolist(), default_track_names(tracks), strict=True
        )
    ]


@validate_arguments
def convert(
    tracks: Path | str, path: Path | str, size: tuple[int, int] | None = None, **options: Any
) -> None:
    """Write tracks of any tracker that `omni evaluate` reads for another program.

    Args:
        tracks: `.npz` of ours, or of what CoTracker or TAPIR return.
        path: file to write; see docs/formats.md.
        size: (H, W) of the frames, where the file does not say it.
        options: of `Tracks.save`.

    Raises:
        OmniError: unknown format, a missing library, unreadable tracks, or it cannot be written.
    """
    ProtectedInputs(tracks, options.get("images")).check_output(path)
    find_format(Path(path), options.get("format", "")).writer()
    _check_names(options.get("names"))
    loaded = load_prediction(tracks, size)
    if loaded.size != size:
        reject_options(f"{tracks} already records the frame size {loaded.size}", size=size)
    loaded.save(path, **options)


@validate_arguments
def export_maps(
    run: Path | str,
    pattern: Path | str,
    kind: MapKind,
    reference: int | None = None,
    grid: int | None = None,
    down: bool = False,
    source: TrackSource | Literal["auto"] = "auto",
    device: str | None = None,
) -> list[Path]:
    """Write dense maps for compositing, one EXR for each frame; see `omni.editing.motion_maps`.

    Args:
        run: its folder.
        pattern: `NAME.####.exr` or `NAME.%04d.exr`; numbers are the footage's own.
        kind: of the maps.
        reference: the footage's number of the frame that maps refer to; default the first.
        grid: stride in original pixels of what is tracked; between, maps are interpolated.
            Default: about as fine as the frames are processed.
        down: whether v of a smart vector points down; see `omni.editing.motion_maps.compute_smart_vectors`.
        source: Source of the tracks behind stmap, sigma and visibility; see `Run.with_source`.
        device: auto, cpu, cuda or cuda:N. Defaults to the run's setting.

    Raises:
        OmniError: no such run or frame, or the files cannot be written.
    """
    protect_inputs(pattern, run)
    pattern = Path(pattern)
    check_exr_pattern(pattern)
    check_stride(grid)
    if kind in ("motion", "stmap_back", "smartvector"):
        reject_options(
            f"the map {kind} is not computed from tracks", source=source != "auto", grid=grid
        )
    if kind in ("motion", "smartvector"):
        reject_options(f"the map {kind} has no reference frame", reference=reference)
    if kind != "smartvector":
        reject_options("only the map smartvector can be flipped", v_down=down)
    make_folder(pattern.parent)
    if kind == "motion":
        reject_options("the motion map copies stored optical flow", device=device)
        store = open_preprocessed(Path(run)).store
        return write_maps(pattern, store.timeline.numbers, compute_motion_vectors(store), half=True)
    opened = load(run, device=device).with_source(source)
    timeline = opened.store.timeline
    chosen = 0 if reference is None else timeline.index(reference)
    if kind == "stmap_back":
        return write_maps(
            pattern, timeline.numbers, compute_inverse_stmaps(opened.warper([chosen]), chosen)
        )
    if kind == "smartvector":
        warper = opened.warper([opened.config.output.frame])
        return write_maps(pattern, timeline.numbers, compute_smart_vectors(warper, down))
    stride = grid or max(1, round(1 / opened.store.region.scale))
    tracks = opened.dense(chosen, stride)
    maps = compute_dense_maps(tracks, stride, kind, opened.store.region)
    return write_maps(pattern, timeline.numbers, maps)
