"""Commands that measure: lengths, speeds and angles of points, and the strain of a surface."""

import io
import json
from collections.abc import Iterator
from pathlib import Path
from typing import Any, get_args

import cv2
import numpy as np

from omni.errors import OmniError
from omni.geometry.coords import pixel_centers
from omni.io.exr_maps import check_exr_pattern, write_maps
from omni.io.tables import TABLE_SUFFIXES, write_table
from omni.io.video.previews import check_preview_path, write_preview
from omni.measurement.correlation import SubsetMatcher
from omni.measurement.deformation import StrainMeasure, compute_strain, fit_gradients, window_radius
from omni.pipeline.loading import protect_inputs
from omni.pipeline.opening import locate_run, open_run
from omni.pipeline.run import Run
from omni.runtime.files import write_atomic
from omni.runtime.progress import progress_bar, with_progress
from omni.runtime.threads import map_in_order
from omni.viz.measurements import draw_heatmap

__all__ = ["compute_strain_maps", "measure_strain"]

SUBSET_SIZE_PX = 33
"""Of the square parts of the picture that are looked for, pixels."""

MIN_ZNCC = 0.8
"""Least correlation of a part with the place where it is found."""


def measure_strain(
    run: Path | str,
    out: Path | str,
    region: tuple[int, int, int, int] | None = None,
    reference: int | None = None,
    step: int = 8,
    window: int = 40,
    tensor: StrainMeasure = "green-lagrange",
    video: Path | str | None = None,
    device: str | None = None,
) -> None:
    """Write displacement and strain of a surface in every frame.

    Args:
        run: Run folder or video; see `omni.pipeline.opening.open_run`.
        out: `.npz`, `.csv`, `.parquet`, `NAME.####.exr` for a map of each frame; or pictures of the
            largest principal strain, as `omni.io.video.previews.write_preview` takes them.
        region: left, top, width and height of what is measured, pixels; default all.
        reference: number of the frame, as the footage counts, without strain; default the first.
        step: between the points that are measured, pixels.
        window: side of the square over which strain is averaged, pixels.
        tensor: Green and Lagrange's, or that of small deformations.
        video: what the run was made from, where that has been moved.
        device: auto, cpu, cuda or cuda:N. Defaults to the run's setting.

    Raises:
        OmniError: no such frame or region, a single frame; or as `omni.run.video_of`.
    """
    protect_inputs(out, run, video)
    out, suffix = Path(out), Path(out).suffix.lower()
    if tensor not in get_args(StrainMeasure):
        raise OmniError(f"invalid --tensor {tensor}: use green-lagrange or small")
    for option, value in (("step", step), ("window", window)):
        if not isinstance(value, int | np.integer) or value < 1:
            raise OmniError(f"invalid --{option} {value}: use a positive whole number of pixels")
    if region is not None and np.shape(region) != (4,):
        raise OmniError(f"invalid region {region}: use (x, y, width, height) in pixels")
    if suffix == ".exr":
        check_exr_pattern(out)
    elif suffix not in (*TABLE_SUFFIXES, ".npz"):
        check_preview_path(out)
    folder, source = locate_run(run, video)
    first = 0 if reference is None else source.timeline.index(reference)
    points = _make_grid(region, source.size, step)
    if len(source) < 2:
        raise OmniError(f"{source.path} has one frame: nothing is strained in it")
    opened = open_run(run, source, device=device)
    with progress_bar("strain", len(source), unit="frames") as bar:
        found = list(
            with_progress(compute_strain_maps(opened, points, first, window, tensor), bar.update)
        )
    maps = {name: np.stack([one[name] for one in found]) for name in found[0]}
    numbers = source.timeline.numbers
    facts = {
        "made_by": "omni",
        "reference": float(numbers[first]),
        "step_px": int(step),
        "window_px": (2 * window_radius(window, step) + 1) * int(step),
        "tensor": tensor,
        "axes": "x to the right, y up; positions from the upper left corner",
    }
    if suffix == ".npz":
        buffer = io.BytesIO()
        arrays: dict[str, Any] = {"points": points, "frames": numbers, "facts": json.dumps(facts)}
        np.savez_compressed(buffer, **(arrays | maps))
        write_atomic(out, buffer.getvalue())
    elif suffix in TABLE_SUFFIXES:
        write_table(out, _tabulate_maps(points, numbers, maps), facts)
    elif suffix == ".exr":
        write_maps(out, numbers, _upsample_maps(points, maps, source.size))
    else:
        shown = maps["largest"]
        limits = tuple(np.nanpercentile(shown, (1, 99))) if np.isfinite(shown).any() else (0, 1)
        moved = points + np.stack([maps["u"], -maps["v"]], -1)
        drawn = (
            draw_heatmap(frame, places, values, step, limits, "largest strain")
            for frame, places, values in zip(source, moved, shown, strict=True)
        )
        write_preview(out, drawn, source.timeline.playback_fps, numbers)


def compute_strain_maps(
    run: Run,
    points: np.ndarray,
    reference: int,
    window: int,
    tensor: StrainMeasure = "green-lagrange",
) -> Iterator[dict[str, np.ndarray]]:
    """Displacement and strain at the points of a grid, frame by frame.

    Args:
        run: with its video.
        points: (R, C, 2) pixel centres of the reference, evenly spaced.
        reference: frame without strain, counted from 0.
        window: side of the square over which strain is averaged, pixels.
        tensor: see `omni.measurement.deformation.compute_strain`.

    Yields:
        (R, C) arrays, NaN where the surface is occluded or a subset leaves the image: `u` and `v`
        in pixels to the right and up, and the attributes of `omni.measurement.deformation.Strain`.
    """
    step, size = float(points[0, 1, 0] - points[0, 0, 0]), run.store.video_size
    where = np.zeros(size, bool)
    column, row = np.moveaxis(points.astype(int), -1, 0)
    where[row.min() : row.max() + 1, column.min() : column.max() + 1] = True
    warper = run.warper([reference])
    grey = [cv2.cvtColor(frame, cv2.COLOR_RGB2GRAY) for frame in run.enhanced_video]
    correlation = SubsetMatcher(grey[reference], points.reshape(-1, 2), SUBSET_SIZE_PX)

    def one(t: int) -> dict[str, np.ndarray]:
        warp = warper.warp(reference, t, where)
        start, seen = warp.xy[row, column], warp.coverage[row, column] > 0.5
        gradient = fit_gradients(start - points, seen, 2) / step + np.eye(2)
        gradient = np.where(np.isfinite(gradient), gradient, np.eye(2)).reshape(-1, 2, 2)
        places, alike = correlation.find(grey[t], start.reshape(-1, 2), gradient)
        known = seen & (alike.reshape(seen.shape) > MIN_ZNCC)
        moved = (places.reshape(points.shape) - points) * (1, -1)
        found = compute_strain(moved, known, step, window, tensor)
        u, v = np.moveaxis(np.where(known[..., None], moved, np.nan), -1, 0)
        return {"u": u, "v": v, **vars(found)}

    return map_in_order(one, range(len(grey)))


def _make_grid(
    region: tuple[int, int, int, int] | None, size: tuple[int, int], step: int
) -> np.ndarray:
    """Pixel centres (R, C, 2) all over a region, whose parts lie within the picture.

    Raises:
        OmniError: it does not lie in the picture, or is too small.
    """
    left, top, width, height = region or (0, 0, *size[::-1])
    inner = SUBSET_SIZE_PX // 2
    low = max(left, inner), max(top, inner)
    high = min(left + width, size[1] - inner), min(top + height, size[0] - inner)
    x, y = (np.arange(a, b, step) + 0.5 for a, b in zip(low, high, strict=True))
    if left < 0 or top < 0 or left + width > size[1] or top + height > size[0]:
        raise OmniError(
            f"the region {left},{top},{width},{height} does not lie in the "
            f"picture of {size[1]} x {size[0]}: give X,Y,WIDTH,HEIGHT within it"
        )
    if min(len(x), len(y)) < 3:
        raise OmniError(
            f"the region holds {len(x)} x {len(y)} points: enlarge it, or take a smaller --step"
        )
    return np.stack(np.meshgrid(x, y), -1)


def _tabulate_maps(
    points: np.ndarray, numbers: np.ndarray, maps: dict[str, np.ndarray]
) -> dict[str, np.ndarray]:
    """A long table with a row for each point and frame."""
    count = points[..., 0].size
    x, y = (np.tile(points[..., axis].ravel(), len(numbers)) for axis in range(2))
    units = {"u": "u_px", "v": "v_px", "direction": "direction_deg"}
    values = {units.get(name, f"strain_{name}"): each.ravel() for name, each in maps.items()}
    return {"frame": np.repeat(numbers, count), "x_px": x, "y_px": y, **values}


def _upsample_maps(
    points: np.ndarray, maps: dict[str, np.ndarray], size: tuple[int, int]
) -> Iterator[dict[str, np.ndarray]]:
    """Maps at every pixel of a picture, and A = 1 where they are known."""
    step, start = points[0, 1, 0] - points[0, 0, 0], points[0, 0]
    x, y = np.moveaxis((pixel_centers(size) - start) / step, -1, 0).astype(np.float32)
    for t in range(len(maps["u"])):
        frame = {name: values[t] for name, values in maps.items()}
        known = np.isfinite(frame["largest"]) & np.isfinite(frame["u"])
        frame["A"] = np.ones(known.shape)
        yield {
            name: cv2.remap(
                np.where(known, values, 0).astype(np.float32), x, y, cv2.INTER_LINEAR, borderValue=0
            )
            for name, values in frame.items()
        }
