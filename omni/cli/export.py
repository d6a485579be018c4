"""Commands that write tracks and motion maps for other programs."""

from collections.abc import Callable
from functools import cache
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Any, Literal

from tyro.conf import arg

from omni.errors import reject_options
from omni.options import (
    Device,
    FormatOptions,
    FrameNumbers,
    FrameSize,
    OutputFile,
    QueryOptions,
    RunFolder,
    TracksFile,
)

if TYPE_CHECKING:
    from omni import Run, Tracks

__all__ = ["convert", "export"]

MapKind = Literal["stmap", "stmap_back", "motion", "smartvector", "sigma", "visibility"]


def export(
    run: RunFolder,
    /,
    *,
    out: OutputFile,
    queries: QueryOptions,
    frame: FrameNumbers = (),
    every: int | None = None,
    grid: int | None = None,
    masks: Path | None = None,
    label: int | None = None,
    cover: bool = False,
    dense: bool = False,
    all_arrays: bool = False,
    exact: bool = False,
    times: Annotated[tuple[float, ...], arg(metavar="T ...")] = (),
    stabilize: bool = False,
    map: MapKind | None = None,
    reference: int | None = None,
    v_down: bool = False,
    formatting: FormatOptions,
    edits: bool = True,
    source: Literal["auto", "fused", "field"] = "auto",
    device: Device = None,
) -> None:
    """Export tracks, flow or motion maps for another program.

    Tracks a grid of points by default. Frame numbers (--frame, --reference) are those of the
    source, such as 1001 for shot.1001.exr. The frame index T counts processed frames from 0.

    Args:
        out: Output file. The extension selects the format: .npz, .csv, .parquet, .zarr, .nk (Nuke),
            .txt (3DEqualizer), .py (Blender), .db (COLMAP), .h5 (DeepLabCut), .pkl (TAP-Vid), .rrd
            (Rerun) or .usdc (USD). With --map, use NAME.####.exr. NAME.####.flo writes the flow
            from the --reference frame to every frame, in the Middlebury format.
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
            files, and sigma in single precision: 29 bytes per position instead of 11.
        exact: With --dense or .flo files, track each pixel on its own instead of interpolating
            where the motion is smooth. This is slower.
        times: Frame indices at which to output positions. They may be fractional, such as 2.5
            (default: every frame).
        stabilize: Remove the camera motion from the positions, relative to the first frame.
        map: Write one EXR map per frame instead of tracks. stmap warps each frame onto the
            reference frame, and stmap_back does the reverse. motion holds vectors to the adjacent
            frames, and smartvector to more distant frames. sigma is the position uncertainty and
            visibility the probability of being visible.
        reference: Number of the reference frame for --map and .flo files (default: the first).
        v_down: Make the vertical component of --map smartvector point down instead of up.
        visible_only: Omit the rows of positions that are not visible from .csv and .parquet files,
            or mark them as unknown in .flo files.
        edits: Apply the manual corrections from `omni view` and `omni edit`.
        source: Tracking method. fused combines the run's long tracks with its fitted motion field,
            field uses the field alone, and auto uses the setting output.source.

    Examples:
        omni export runs/clip -o tracks.csv --grid 16
        omni export runs/clip -o tracker.nk --points 0,240,320 --names nose
        omni export runs/clip -o dense.npz --dense --every 8
        omni export runs/clip -o "flow/####.flo"
        omni export runs/clip -o "maps/st.####.exr" --map stmap
    """
    import numpy as np

    from omni.pipeline.loading import load
    from omni.pipeline.outputs import exports
    from omni.storage.store import Store

    def to_index(number: int) -> int:
        return Store.open(run).timeline.index(number)

    options = formatting.to_arguments()
    track_options: dict[str, Any] = {
        **vars(queries),
        "frame": frame,
        "every": every,
        "masks": masks,
        "label": label,
        "cover": cover,
        "dense": dense,
        "all_arrays": all_arrays,
        "stabilize": stabilize,
    }
    sample_times = np.asarray(times, np.float32) if times else None
    if map is not None:
        reject_options(
            "--map writes images, not tracks",
            **track_options,
            exact=exact,
            times=times,
            no_edits=not edits,
            **options,
        )
        paths = exports.export_maps(
            run,
            out,
            kind=map,
            reference=None if reference is None else to_index(reference),
            grid=grid,
            down=v_down,
            source=source,
            device=device,
        )
        print(f"{paths[0]} to {paths[-1].name}")
        return
    if out.suffix.lower() == ".flo" and not formatting.format:
        reject_options(
            ".flo files hold the flow of every pixel of the --reference frame",
            **track_options,
            grid=grid,
            v_down=v_down,
            **options | {"visible_only": False},
        )
        opened = load(run, device).with_source(source)
        opened = opened if edits else opened.uncorrected()
        start = 0 if reference is None else to_index(reference)
        paths = exports.export_flow(
            opened, out, start, sample_times, formatting.visible_only, exact
        )
        print(f"{paths[0]} to {paths[-1].name}" if paths[1:] else paths[0])
        return
    reject_options("map options need --map", reference=reference, v_down=v_down)
    loaded = load(run, device) if stabilize else None
    exports.export(
        loaded or run,
        out,
        queries=queries.select(),
        frame=[to_index(number) for number in frame] or None,
        every=every,
        grid=grid,
        masks=masks,
        dense=dense,
        all_arrays=all_arrays,
        exact=exact,
        times=sample_times,
        label=label,
        covering=cover,
        transform=_make_stabilizer(loaded) if loaded else None,
        edits=edits,
        source=source,
        device=device,
        **options,
    )
    print(out)


def _make_stabilizer(run: "Run") -> "Callable[[Tracks], Tracks]":
    """Return a function that removes the camera motion from tracks.

    The motion is estimated on first use, so that `export` reports invalid options before that.
    """
    from omni.apps.stabilize import estimate_transforms

    estimate = cache(lambda: estimate_transforms(run))
    return lambda tracks: estimate().apply_to_tracks(tracks)


def convert(
    tracks: TracksFile, /, *, out: OutputFile, size: FrameSize = None, formatting: FormatOptions
) -> None:
    """Convert a file of tracks to another format.

    Args:
        tracks: Tracks (.npz) from omni, CoTracker, TAPIR or MoSca.
        out: Output file. The extension selects the format; see `omni export --help`.
        size: Frame size in pixels, if the input file does not record it.

    Examples:
        omni convert runs/clip/tracks.npz -o tracks.csv
        omni convert cotracker.npz -o tracker.nk --size 1080 1920
    """
    from omni.pipeline.outputs import exports

    exports.convert(tracks, out, size=size, **formatting.to_arguments())
    print(out)
