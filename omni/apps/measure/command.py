"""The command `omni measure`."""

from typing import Any

from omni.apps.measure.options import CenterOptions, KinematicsOptions, StrainOptions
from omni.apps.shared.options import RunOrVideo
from omni.command import loading_libraries, print_result, public_command
from omni.errors import OmniError, reject_options
from omni.options import Device, MovedVideo, OutputFile, QueryOptions

__all__ = ["COMMANDS", "measure"]


@public_command
def measure(
    run: RunOrVideo,
    /,
    out: OutputFile,
    *,
    queries: QueryOptions,
    centers: CenterOptions,
    motion: KinematicsOptions,
    strain: bool = False,
    surface: StrainOptions,
    video: MovedVideo = None,
    device: Device = None,
) -> dict[str, Any]:
    """Measure speeds, distances, angles or surface strain.

    Point measurements include standard errors and are in pixels unless --scale or --plane
    calibrates them. A POINT is T,Y,X: frame index (0 is the first processed frame), then y and x in
    pixels. Frame numbers (--reference) are those of the source: 1001 for shot.1001.exr, or counted
    from 0 in a video file. A position that omni does not believe gives empty cells, and a warning
    that says how to pin it. An object (--object, --label, --masks) is measured at its center.

    Args:
        out: Output table (.csv, .parquet), plot (.png, .svg, .pdf) or annotated video (.mp4).
            NAME.csv gets its description in NAME.csv.json. Strain can also be written to .npz or
            NAME.####.exr.
        strain: Measure the deformation of a surface instead of individual points.

    Returns:
        Arrays by name: the (T,) columns of `measure_kinematics`, or with `strain` the maps of
        `compute_strain_maps`, as (T, R, C) on a grid of R rows and C columns.

    Raises:
        OmniError: An option is invalid, a point is never visible, the video has too few frames, or
            a file cannot be read or written.

    Examples:
        omni measure runs/clip -o gap.csv --points 0,90,50 0,160,60 --names a b --distance a,b
        omni measure runs/clip -o flight.png --object 0,103,95 --names ball --fill-gaps 3
        omni measure runs/clip -o strain.mp4 --strain --region 100,50,400,300
    """
    from omni.pipeline import check_inputs

    points = None
    if strain:
        reason = "--strain measures a surface in pixels, not points over time"
        selection = {"masks": centers.masks, "object": centers.objects, "label": centers.label}
        reject_options(reason, **vars(queries), **selection, **vars(motion))
    else:
        points = queries.select()
        if points is None and not centers.is_given:
            raise OmniError("nothing to measure: give --points, --queries, --object or --strain")
        reject_options("surface options need --strain", **vars(surface))
    check_inputs(run, device=device, queries=points, masks=centers.masks)
    with loading_libraries():
        from omni.apps.measure.kinematics_task import measure_points
        from omni.apps.measure.strain_task import measure_strain

    if strain:
        arrays = measure_strain(run, out, surface, video, device)
    else:
        arrays = measure_points(run, out, points, centers, motion, video, device)
    print_result(out)
    return arrays


COMMANDS = {"Measure": [measure]}
