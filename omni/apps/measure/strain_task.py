"""The `omni measure --strain` task: full-field displacement and strain of a surface."""

import json
from collections.abc import Iterator
from pathlib import Path

import cv2
import numpy as np

from omni.apps.measure.correlation import SubsetMatcher
from omni.apps.measure.deformation import (
    StrainMeasure,
    compute_strain,
    fit_gradients,
    window_radius,
)
from omni.apps.measure.drawing import draw_heatmap
from omni.apps.measure.options import StrainOptions
from omni.apps.shared.tables import TABLE_SUFFIXES, list_table_files, write_table
from omni.errors import OmniError
from omni.geometry.coords import pixel_centers
from omni.geometry.queries import check_frames
from omni.io.exr_maps import check_exr_pattern, write_maps
from omni.io.video.previews import check_preview_path, write_preview
from omni.io.video.selection import parse_region
from omni.pipeline import Run, locate_run, open_run, protect_inputs
from omni.preprocess import enhance_video
from omni.runtime.arguments import validate_arguments
from omni.runtime.files import atomic_path, make_folder
from omni.runtime.progress import progress_bar, with_progress
from omni.runtime.threads import map_in_order

__all__ = ["compute_strain_maps", "measure_strain"]

SUBSET_SIZE_PX = 33
"""Side length of the square subsets used for digital image correlation."""

MIN_ZNCC = 0.8
"""Minimum zero-mean normalized cross-correlation of a valid match."""

GOOD_MISMATCH = 0.005
"""One minus the correlation of a subset with full weight. The variance of a position grows in
proportion to that mismatch."""

SHAPE_RADIUS = 2
"""Radius, in grid points, of the window of tracks that gives a subset its initial shape."""


def measure_strain(
    run: Path, out: Path, options: StrainOptions, video: Path | None, device: str | None
) -> dict[str, np.ndarray]:
    """Write the displacement and strain of a surface, and return (T, R, C) maps; see `measure`."""
    region = parse_region(options.region) if options.region else None
    step = 8 if options.step is None else options.step
    window = 40 if options.window is None else options.window
    tensor: StrainMeasure = options.tensor or "green-lagrange"
    for file in list_table_files(out):
        protect_inputs(file, run, video)
    suffix = out.suffix.lower()
    for option, value in (("step", step), ("window", window)):
        if value < 1:
            raise OmniError(f"invalid --{option} {value}: use a positive whole number of pixels")
    if suffix == ".exr":
        check_exr_pattern(out)
    elif suffix not in (*TABLE_SUFFIXES, ".npz"):
        check_preview_path(out)
    _, source = locate_run(run, video)
    reference = 0 if options.reference is None else source.timeline.index(options.reference)
    points = _make_grid(region, source.size, step)
    if len(source) < 2:
        raise OmniError(f"{source.path} has one frame: measuring strain needs at least two")
    make_folder(out.parent)
    opened = open_run(run, source, device=device)
    with progress_bar("strain", len(source), unit="frames") as bar:
        results = compute_strain_maps(
            opened, points, reference=reference, window=window, tensor=tensor
        )
        per_frame = list(with_progress(results, bar.update))
    maps = {name: np.stack([frame_maps[name] for frame_maps in per_frame]) for name in per_frame[0]}
    numbers = source.timeline.numbers
    metadata = {
        "made_by": "omni",
        "reference": float(numbers[reference]),
        "step_px": step,
        "window_px": (2 * window_radius(window, step) + 1) * step,
        "tensor": tensor,
        "axes": "x to the right, y up; positions from the upper left corner",
    }
    if suffix == ".npz":
        arrays = {"points": points, "frames": numbers, "facts": json.dumps(metadata), **maps}
        with atomic_path(out) as temporary, open(temporary, "xb") as stream:
            np.savez_compressed(stream, **arrays)  # type: ignore[arg-type]
    elif suffix in TABLE_SUFFIXES:
        write_table(out, _tabulate_maps(points, numbers, maps), metadata)
    elif suffix == ".exr":
        write_maps(out, numbers, _upsample_maps(points, maps, source.size))
    else:
        major_strain = maps["largest"]
        is_measured = np.isfinite(major_strain).any()
        limits = tuple(np.nanpercentile(major_strain, (1, 99))) if is_measured else (0, 1)
        deformed_points = points + np.stack([maps["u"], -maps["v"]], -1)
        drawn = (
            draw_heatmap(frame, positions, values, step, limits, "largest strain")
            for frame, positions, values in zip(source, deformed_points, major_strain, strict=True)
        )
        write_preview(out, drawn, source.timeline.playback_fps, numbers)
    return maps


@validate_arguments
def compute_strain_maps(
    run: Run,
    points: np.ndarray,
    *,
    reference: int,
    window: int,
    tensor: StrainMeasure = "green-lagrange",
) -> Iterator[dict[str, np.ndarray]]:
    """Compute displacement and strain on a grid for each frame.

    Args:
        run: Run whose source video is available.
        points: (R, C, 2) evenly spaced pixel centers in the reference frame.
        reference: Index of the undeformed frame.
        window: Side length of the strain window in pixels.
        tensor: Strain measure, `green-lagrange` or `small`.

    Yields:
        (R, C) arrays by name: the displacements `u` (right) and `v` (up) in pixels, and the
        attributes of `Strain`. They are NaN where the surface is occluded or more than half of
        a subset leaves the image.

    Raises:
        OmniError: The points are not such a grid, the frame does not exist, or the video cannot be
            read.
    """
    check_frames([reference], run.store.num_frames)
    _check_grid(points, run.store.video_size)
    step = float(points[0, 1, 0] - points[0, 0, 0])
    processed = run.store.region.contains(points)
    queries = np.insert(points[processed][:, ::-1], 0, reference, axis=1)
    # The matcher refines these tracks itself, with the larger patches that strain needs.
    with progress_bar("tracking the grid", len(queries), unit="tracks") as bar:
        tracks = run.unrefined().predictor.tracks(queries, progress=bar.update)
    removes_layer = run.store.has_removed_layer(run.config.data.remove_fixed_pattern)
    video = enhance_video(run.video, run.folder, removes_layer)
    gray_frames = [cv2.cvtColor(frame, cv2.COLOR_RGB2GRAY) for frame in video]
    matcher = SubsetMatcher(gray_frames[reference], points.reshape(-1, 2), SUBSET_SIZE_PX)

    def measure_frame(t: int) -> dict[str, np.ndarray]:
        start = points.astype(np.float32)
        visible = processed.copy()
        start[processed] = tracks.tracks[:, t]
        visible[processed] = tracks.visible[:, t]
        gradient = fit_gradients(start - points, visible, step, SHAPE_RADIUS) + np.eye(2)
        gradient = np.where(np.isfinite(gradient), gradient, np.eye(2)).reshape(-1, 2, 2)
        positions, zncc = matcher.find(gray_frames[t], start.reshape(-1, 2), gradient)
        zncc = zncc.reshape(visible.shape)
        known = visible & (zncc > MIN_ZNCC)
        # A subset that reaches over the specimen's edge may still match, but poorly and biased.
        weights = known * GOOD_MISMATCH / np.maximum(1 - zncc, GOOD_MISMATCH)
        displacement = (positions.reshape(points.shape) - points) * (1, -1)
        strain = compute_strain(displacement, weights, step, window, tensor)
        u, v = np.moveaxis(np.where(known[..., None], displacement, np.nan), -1, 0)
        return {"u": u, "v": v, **vars(strain)}

    return map_in_order(measure_frame, range(len(gray_frames)))


def _check_grid(points: np.ndarray, size: tuple[int, int]) -> None:
    """Raise `OmniError` unless `_make_grid` could have returned the points for an (H, W) frame."""
    margin = SUBSET_SIZE_PX // 2
    if points.ndim == 3 and points.shape[2] == 2 and min(points.shape[:2]) >= 3:
        step = points[0, 1, 0] - points[0, 0, 0]
        regular = points[0, 0] + step * (pixel_centers(points.shape[:2]) - 0.5)
        fits = (points > margin) & (points < np.subtract(size[::-1], margin))
        if step > 0 and (fits & (points == regular) & (points % 1 == 0.5)).all():
            return
    raise OmniError(
        f"invalid points of shape {points.shape}: use an (R, C, 2) grid of at least 3 x 3 evenly "
        f"spaced pixel centers (x, y), more than {margin} px from the edges of the frame"
    )


def _make_grid(
    region: tuple[int, int, int, int] | None, size: tuple[int, int], step: int
) -> np.ndarray:
    """Return an (R, C, 2) grid of pixel centers in a region whose subsets fit inside the frame.

    Raises:
        OmniError: The region extends outside the frame or is too small.
    """
    left, top, width, height = region or (0, 0, *size[::-1])
    margin = SUBSET_SIZE_PX // 2
    x = np.arange(max(left, margin), min(left + width, size[1] - margin), step) + 0.5
    y = np.arange(max(top, margin), min(top + height, size[0] - margin), step) + 0.5
    if left < 0 or top < 0 or left + width > size[1] or top + height > size[0]:
        raise OmniError(
            f"--region {left},{top},{width},{height} extends outside the {size[1]} x "
            f"{size[0]} frame: give X,Y,WIDTH,HEIGHT inside the frame"
        )
    if min(len(x), len(y)) < 3:
        raise OmniError(
            f"the region contains {len(x)} x {len(y)} grid points, but 3 x 3 are needed: "
            "enlarge --region or reduce --step"
        )
    return np.stack(np.meshgrid(x, y), -1)


def _tabulate_maps(
    points: np.ndarray, numbers: np.ndarray, maps: dict[str, np.ndarray]
) -> dict[str, np.ndarray]:
    """Flatten (T, R, C) maps into table columns with one row per frame and grid point."""
    x, y = np.tile(points.reshape(-1, 2).T, len(numbers))
    renamed = {"u": "u_px", "v": "v_px", "direction": "direction_deg"}
    values = {renamed.get(name, f"strain_{name}"): array.ravel() for name, array in maps.items()}
    return {"frame": np.repeat(numbers, points[..., 0].size), "x_px": x, "y_px": y, **values}


def _upsample_maps(
    points: np.ndarray, maps: dict[str, np.ndarray], size: tuple[int, int]
) -> Iterator[dict[str, np.ndarray]]:
    """Yield each frame's maps at full resolution, with a channel `A` that is 1 where valid."""
    step = points[0, 1, 0] - points[0, 0, 0]
    x, y = np.moveaxis((pixel_centers(size) - points[0, 0]) / step, -1, 0).astype(np.float32)
    for t in range(len(maps["u"])):
        known = np.isfinite(maps["largest"][t]) & np.isfinite(maps["u"][t])
        frame = {name: np.where(known, values[t], 0) for name, values in maps.items()}
        yield {
            name: cv2.remap(values.astype(np.float32), x, y, cv2.INTER_LINEAR, borderValue=0)
            for name, values in (frame | {"A": known}).items()
        }
