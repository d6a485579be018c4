"""The command `omni measure`."""

from typing import Annotated, Literal

from tyro.conf import arg

from omni.apps.shared.options import RunOrVideo, to_frame_index
from omni.errors import OmniError, reject_options
from omni.options import Device, MovedVideo, Names, OutputFile, QueryOptions, Rate, Region

__all__ = ["COMMANDS"]


def measure(
    run: RunOrVideo,
    /,
    *,
    out: OutputFile,
    queries: QueryOptions,
    names: Names = (),
    distance: Annotated[tuple[str, ...], arg(metavar="NAME,NAME ...")] = (),
    angle: Annotated[tuple[str, ...], arg(metavar="NAME,NAME,NAME ...")] = (),
    frequency: Names = (),
    scale: Annotated[str, arg(metavar="POINT:POINT=LENGTH")] = "",
    plane: Annotated[str, arg(metavar="POINT:POINT:POINT:POINT=SIZE")] = "",
    axis: Annotated[str, arg(metavar="POINT:POINT")] = "",
    still: Annotated[str, arg(metavar="camera|PATH|T,Y,X")] = "",
    fps: Rate = None,
    cutoff: Rate = None,
    strain: bool = False,
    region: Region = "",
    reference: int | None = None,
    step: int | None = None,
    window: int | None = None,
    tensor: Literal["green-lagrange", "small"] | None = None,
    video: MovedVideo = None,
    device: Device = None,
) -> None:
    """Measure speeds, distances, angles or surface strain.

    Point measurements include standard errors and are in pixels unless --scale or --plane
    calibrates them. A POINT is T,Y,X: frame index (0 is the first processed frame), then y and x in
    pixels. Frame numbers (--reference) are those of the source: 1001 for shot.1001.exr, or counted
    from 0 in a video file.

    Args:
        out: Output table (.csv, .parquet), plot (.png, .svg, .pdf) or annotated video (.mp4).
            Strain can also be written to .npz or NAME.####.exr.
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

    Examples:
        omni measure runs/clip -o gap.csv --points 0,90,50 0,160,60 --names a b --distance a,b
        omni measure runs/clip -o strain.mp4 --strain --region 100,50,400,300
    """
    from omni.apps.measure.kinematics_task import measure_points
    from omni.apps.measure.strain_task import measure_strain
    from omni.io.video.selection import parse_region

    if strain:
        reject_options(
            "--strain measures a surface in pixels, not points over time",
            **vars(queries),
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
            reference=to_frame_index(run, video, reference) or 0,
            step=8 if step is None else step,
            window=40 if window is None else window,
            tensor=tensor or "green-lagrange",
            video=video,
            device=device,
        )
    else:
        query_points = queries.select()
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


COMMANDS = {"Measure": [measure]}
