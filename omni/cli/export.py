"""Commands that write tracks and motion maps for other programs."""

from typing import Any, Literal

from omni.cli.options import (
    Device,
    FormatName,
    FrameSize,
    MapKind,
    Names,
    OptionalInt,
    OptionalPath,
    OutputFile,
    Pixels,
    Points,
    Rate,
    RunFolder,
    Times,
    TracksFile,
    select_queries,
)
from omni.errors import reject_options

__all__ = ["convert", "export"]


def export(
    run: RunFolder,
    /,
    out: OutputFile,
    queries: OptionalPath = None,
    points: Points = (),
    frame: OptionalInt = None,
    grid: OptionalInt = None,
    label: OptionalInt = None,
    cover: bool = False,
    dense: bool = False,
    exact: bool = False,
    times: Times = (),
    stabilize: bool = False,
    map: MapKind = None,
    reference: OptionalInt = None,
    v_down: bool = False,
    format: FormatName = "",
    names: Names = (),
    first_frame: OptionalInt = None,
    fps: Rate = None,
    images: OptionalPath = None,
    max_sigma: Pixels = None,
    visible_only: bool = False,
    edits: bool = True,
    source: Literal["auto", "fused", "field"] = "auto",
    device: Device = None,
) -> None:
    """Export tracks or dense motion maps for another program.

    Tracks a grid of points by default. Frame numbers (--frame, --reference) are those of the
    source, such as 1001 for shot.1001.exr. The frame index T counts processed frames from 0.

    Args:
        run: Run folder created by `omni optimize` or `omni track`.
        out: Output file. The extension selects the format: .npz, .csv, .parquet, .zarr, .nk (Nuke),
            .txt (3DEqualizer), .py (Blender), .db (COLMAP), .h5 (DeepLabCut), .pkl (TAP-Vid), .rrd
            (Rerun) or .usdc (USD). With --map, use NAME.####.exr.
        queries: File of points to track: a CSV table with the columns t, y, x and optionally name,
            or an .npz file with the array query_points.
        points: Points to track, each as frame index (0 is the first processed frame), y and x in
            pixels.
        frame: Frame number in which the grid is placed (default: the first frame). Cuts in the
            video are detected automatically, and by default each shot after a cut gets its own
            grid.
        grid: Grid spacing in pixels (default: the setting output.grid, or 1 with --dense).
        label: Track only grid points on the object with this label, in the run's masks or as
            numbered by `omni segment`.
        cover: Add points in other frames, so that newly visible areas are tracked too.
        dense: Track every pixel of one frame, or every Nth pixel with --grid N.
        exact: With --dense, run the full tracker on each pixel instead of refining a coarse grid of
            tracks. This is slower.
        times: Frame indices at which to output positions. They may be fractional, such as 2.5
            (default: every frame).
        stabilize: Remove the camera motion from the positions, relative to the first frame.
        map: Write one EXR map per frame instead of tracks. stmap warps each frame onto the
            reference frame, and stmap_back does the reverse. motion holds vectors to the adjacent
            frames, and smartvector to more distant frames. sigma is the position uncertainty and
            visibility the probability of being visible.
        reference: Frame number of the reference frame for --map (default: the first).
        v_down: Make the vertical component of --map smartvector point down instead of up.
        format: Output format, for formats without an extension of their own: cornerpin (.nk, a Nuke
            CornerPin2D node from four tracks), aftereffects (.txt, keyframes to paste into After
            Effects), deeplabcut (.csv, DeepLabCut predictions) or cotracker (.npz, CoTracker's
            array layout).
        names: Track names, one per track.
        first_frame: Renumber the frames so that the source video starts at this number.
        fps: Frame rate to record in the output (default: the video's).
        images: Folder of the video's frames, for programs such as COLMAP that identify frames by
            file name.
        max_sigma: Mark a position as not visible if its estimated standard deviation exceeds this
            many pixels.
        visible_only: Omit the rows of positions that are not visible from .csv and .parquet files.
        edits: Apply the manual corrections from `omni view` and `omni edit`.
        source: Tracking method. fused combines chained optical flow with the fitted motion field,
            field uses the field alone, and auto uses the setting output.source.
        device: Compute device: auto, cpu, cuda, cuda:N or mps (default: the run's setting).

    Examples:
        omni export runs/clip -o tracks.csv --grid 16
        omni export runs/clip -o tracker.nk --points 0,240,320 --names nose
        omni export runs/clip -o "maps/st.####.exr" --map stmap
    """
    import numpy as np

    from omni.pipeline import exports

    options: dict[str, Any] = {
        "format": format,
        "names": names or None,
        "visible_only": visible_only,
        "first_frame": first_frame,
        "fps": fps,
        "images": images,
        "max_sigma": max_sigma,
    }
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
        paths = exports.export_maps(
            run,
            out,
            kind=map,
            reference=reference,
            grid=grid,
            down=v_down,
            source=source,
            device=device,
        )
        print(f"{paths[0]} to {paths[-1].name}")
        return
    reject_options("map options need --map", reference=reference, v_down=v_down)
    exports.export(
        run,
        out,
        queries=select_queries(queries, points),
        frame=frame,
        grid=grid,
        dense=dense,
        exact=exact,
        times=np.asarray(times, np.float32) if times else None,
        label=label,
        covering=cover,
        stabilize=stabilize,
        edits=edits,
        source=source,
        device=device,
        **options,
    )
    print(out)


def convert(
    tracks: TracksFile,
    /,
    out: OutputFile,
    size: FrameSize = None,
    format: FormatName = "",
    names: Names = (),
    first_frame: OptionalInt = None,
    fps: Rate = None,
    images: OptionalPath = None,
    max_sigma: Pixels = None,
    visible_only: bool = False,
) -> None:
    """Convert a file of tracks to another format.

    Args:
        tracks: Tracks (.npz) from omni, CoTracker or TAPIR.
        out: Output file. The extension selects the format; see `omni export --help`.
        size: Frame size in pixels, if the input file does not record it.
        format: Output format, for formats without an extension of their own: cornerpin (.nk, a Nuke
            CornerPin2D node from four tracks), aftereffects (.txt, keyframes to paste into After
            Effects), deeplabcut (.csv, DeepLabCut predictions) or cotracker (.npz, CoTracker's
            array layout).
        names: Track names, one per track.
        first_frame: Renumber the frames so that the source video starts at this number.
        fps: Frame rate to record in the output (default: the video's).
        images: Folder of the video's frames, for programs such as COLMAP that identify frames by
            file name.
        max_sigma: Mark a position as not visible if its estimated standard deviation exceeds this
            many pixels.
        visible_only: Omit the rows of positions that are not visible from .csv and .parquet files.

    Examples:
        omni convert runs/clip/tracks.npz -o tracks.csv
        omni convert cotracker.npz -o tracker.nk --size 1080 1920
    """
    from omni.pipeline import exports

    exports.convert(
        tracks,
        out,
        size=size,
        format=format,
        names=names or None,
        first_frame=first_frame,
        fps=fps,
        images=images,
        max_sigma=max_sigma,
        visible_only=visible_only,
    )
    print(out)
