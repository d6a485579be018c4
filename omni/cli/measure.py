"""Commands that measure motion and transfer named points."""

from typing import Annotated, Literal

from tyro.conf import Positional

from omni.cli.options import (
    Device,
    MotionReference,
    NameGroups,
    Names,
    OptionalInt,
    OptionalOutput,
    OptionalPath,
    OutputFile,
    Points,
    Rate,
    Region,
    RunOrVideo,
    StrainMeasure,
    optional_arg,
    select_queries,
)
from omni.errors import OmniError, reject_options

__all__ = ["measure", "points"]


def measure(
    run: RunOrVideo,
    /,
    out: OutputFile,
    queries: OptionalPath = None,
    points: Points = (),
    names: Names = (),
    distance: NameGroups = (),
    angle: Annotated[tuple[str, ...], optional_arg("NAME,NAME,NAME ...")] = (),
    frequency: Names = (),
    scale: Annotated[str, optional_arg("POINT:POINT=LENGTH")] = "",
    plane: Annotated[str, optional_arg("POINT:POINT:POINT:POINT=SIZE")] = "",
    axis: Annotated[str, optional_arg("POINT:POINT")] = "",
    still: MotionReference = "",
    fps: Rate = None,
    cutoff: Rate = None,
    strain: bool = False,
    region: Region = "",
    reference: OptionalInt = None,
    step: OptionalInt = None,
    window: OptionalInt = None,
    tensor: StrainMeasure = None,
    video: OptionalPath = None,
    device: Device = None,
) -> None:
    """Measure speeds, distances, angles or surface strain.

    Point measurements include standard errors and are in pixels unless --scale or --plane
    calibrates them. A POINT is T,Y,X: frame index (0 is the first processed frame), then y and x in
    pixels. Frame numbers (--reference) are those of the source: 1001 for shot.1001.exr, or counted
    from 0 in a video file.

    Args:
        run: Run folder, or a video, whose run is created or resumed automatically.
        out: Output table (.csv, .parquet), plot (.png, .svg, .pdf) or annotated video (.mp4).
            Strain can also be written to .npz or NAME.####.exr.
        queries: File of points to track: a CSV table with the columns t, y, x and optionally name,
            or an .npz file with the array query_points.
        points: Points to track, each as frame index (0 is the first processed frame), y and x in
            pixels.
        names: Point names, one per point, for use in --distance, --angle and --frequency.
        distance: Measure the distance between two named points, such as hip,knee.
        angle: Measure the angle at the middle of three named points, such as hip,knee,ankle.
        frequency: Measure the oscillation frequency of these named points.
        scale: Calibrate with a known distance between two points: 0,100,50:0,100,450=42mm.
        plane: Correct for perspective with a rectangle of known size. Give its four corners in
            order, starting at the top left, and a size such as 210x297mm.
        axis: Define the coordinate system by its origin and a point on the positive x axis
            (default: x points right and y points up from the bottom-left corner of the frame, or of
            the --plane rectangle).
        still: Motion to subtract before measuring. Use `--still camera` to measure relative to the
            background when the camera moves, or give an object's masks, a point on it or a box
            T,Y0,X0,Y1,X1 to measure relative to that object (default: subtract nothing).
        fps: Capture frame rate, if it differs from the playback rate, as in slow motion.
        cutoff: Cutoff of the low-pass filter in Hz; 0 disables it (default: estimated from the
            tracking noise).
        strain: Measure the deformation of a surface instead of individual points.
        region: With --strain, the rectangle to measure, in pixels (default: the whole frame).
        reference: With --strain, the frame number of the undeformed state (default: the first).
        step: With --strain, the spacing of the measured points in pixels (default: 8).
        window: With --strain, the side length in pixels of the square around each point over which
            strain is computed. Larger windows reduce noise but blur detail (default: 40).
        tensor: With --strain, the strain measure: Green-Lagrange or the small-strain approximation
            (default: green-lagrange).
        video: Path of the run's source video, if it has moved.
        device: Compute device: auto, cpu, cuda, cuda:N or mps (default: the run's setting).

    Examples:
        omni measure runs/clip -o gap.csv --points 0,90,50 0,160,60 --names a b --distance a,b
        omni measure runs/clip -o strain.mp4 --strain --region 100,50,400,300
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
        measure_strain(
            run,
            out,
            region=parse_region(region) if region else None,
            reference=reference,
            step=8 if step is None else step,
            window=40 if window is None else window,
            tensor=tensor or "green-lagrange",
            video=video,
            device=device,
        )
    else:
        query_points = select_queries(queries, points)
        if query_points is None:
            raise OmniError("nothing to measure: give --points, --queries or --strain")
        reject_options(
            "surface options need --strain",
            region=region,
            reference=reference,
            step=step,
            window=window,
            tensor=tensor,
        )
        measure_points(
            run,
            out,
            queries=query_points,
            names=names,
            distances=distance,
            angles=angle,
            frequencies=frequency,
            scale=scale,
            plane=plane,
            axis=axis,
            still=still,
            fps=fps,
            cutoff=cutoff,
            video=video,
            device=device,
        )
    print(out)


def points(
    action: Positional[Literal["find", "save", "label"]],
    run: RunOrVideo,
    /,
    out: OptionalOutput = None,
    like: OptionalPath = None,
    count: OptionalInt = None,
) -> None:
    """Transfer named points to another video or to DeepLabCut.

    Name the points first, in `omni view` or with `omni edit --name`.

    Args:
        action: find locates the points of --like (at least three) in a video, adds them to that
            video's run, and prints each name and T,Y,X position. save writes a run's named points
            and their appearance to a JSON file for --like. Both need DINOv2 features, which the
            draft preset omits. label needs -o PROJECT and writes frames and point positions to
            PROJECT/labeled-data as DeepLabCut training data.
        run: Run folder. The action find also accepts a video, which is then preprocessed first.
        out: Output file for save (default: RUN/points.json), or DeepLabCut project for label.
        like: Reference points for find: a run with named points, a file written by `omni points
            save`, or a DeepLabCut project.
        count: Number of frames that label exports (default: 20).

    Examples:
        omni points find mouse2.mp4 --like runs/mouse1
        omni points label runs/mouse1 -o dlc-project --count 30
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
            raise OmniError("`omni points find` needs reference points: add --like RUN")
        for edit, ambiguous in find_points(run, like=like):
            position = ",".join(f"{value:.1f}" for value in edit.query)
            print(f"{edit.text:<20}{position:<20}{'ambiguous' * ambiguous}".rstrip())
    elif action == "save":
        path = out or run / "points.json"
        save_points(run, path)
        print(path)
    else:
        if out is None:
            raise OmniError("`omni points label` needs a DeepLabCut project folder: add -o PROJECT")
        print(label_frames(run, project=out, count=20 if count is None else count))
