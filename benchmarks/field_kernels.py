"""Compare the CPU kernels of the field with their counterparts in PyTorch.

    python benchmarks/field_kernels.py -o kernels.json

The default sizes are those of one training step of the cpu preset. Differentiable operations are
timed forward and backward. Both versions run alternately on one thread, and `speedup` is the median
ratio of their CPU times, which depends less on the machine and its load than the times do.
"""

import argparse
import time
from collections.abc import Callable
from functools import partial
from pathlib import Path

import numpy as np
import torch
from record import format_markdown, write_record
from torch import Tensor

from omni.config import load_config
from omni.field.model import grid_coupling, kernels
from omni.field.model.bands import DepthBands
from omni.field.model.grid_coupling import MIN_SLOPE, GridCoupling
from omni.field.model.volume import VoxelGrid, sample_voxels
from omni.field.training.sampling import count_rays
from omni.runtime.threads import torch_threads

Versions = tuple[Callable[[], object], Callable[[], object]]
"""Functions that run an operation with its kernel and with PyTorch."""

CONFIG = load_config("cpu")
FRAME_SIZE = (256, 456)

SHIFT_SIGMA_CELLS = 0.2
"""Spread of the random shifts, at which a few cells are steeper than a coupling may be."""


def main() -> None:
    """Time every kernel, print the table and write the results."""
    samples = CONFIG.model.samples * sum(count_rays(CONFIG.sampling, FRAME_SIZE))
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("--frames", type=int, default=50, help="frames of the window")
    parser.add_argument("--knots", type=int, default=12, help="depth knots")
    parser.add_argument("--points", type=int, default=samples, help="points per frame")
    parser.add_argument("--repeats", type=int, default=15, help="timed runs of each version")
    parser.add_argument("-o", "--out", type=Path, help="JSON to write")
    options = parser.parse_args()
    sizes = {name: getattr(options, name) for name in ("frames", "knots", "points")}
    with torch_threads(1):
        operations = make_operations(*sizes.values())
        rows = [{"kernel": name, **compare(*pair, options.repeats)} for name, pair in operations]
    print(format_markdown(list(rows[0]), [list(row.values()) for row in rows]))
    if options.out:
        write_record(options.out, sizes=sizes, results=rows)


def make_operations(frames: int, knots: int, count: int) -> list[tuple[str, Versions]]:
    """Create both versions of every operation, on random data with `count` points per frame."""
    torch.manual_seed(0)
    points = (torch.rand(frames, count, 3) * torch.tensor([1, 1, knots - 1])).requires_grad_()
    layer, bands = GridCoupling(0, frames, knots, CONFIG.model.grid_nodes), DepthBands(knots)
    shifts = layer.shifts.detach().normal_(std=SHIFT_SIGMA_CELLS).clone()
    layer.project(bands)
    return [
        ("couple", make_coupling(layer, bands, points, inverse=False)),
        ("couple, inverse", make_coupling(layer, bands, points, inverse=True)),
        ("sample_voxels", make_voxel_sampling(knots, points)),
        ("limit_slopes, x", make_slope_limit(shifts, axis=0)),
        ("limit_slopes, y", make_slope_limit(shifts, axis=1)),
        ("smoothness_gradient", make_smoothness(shifts)),
    ]


def make_coupling(
    layer: GridCoupling, bands: DepthBands, points: Tensor, inverse: bool
) -> Versions:
    """Apply and differentiate a coupling at points (T, N, 3)."""
    times, inputs = torch.arange(len(points))[:, None], (layer.shifts, points)
    reference = partial(grid_coupling.couple, layer.shifts, layer.axis, times, points, inverse)
    return (
        lambda: differentiate(layer(points, times, bands, inverse), inputs),
        lambda: differentiate(reference(), inputs),
    )


def make_voxel_sampling(knots: int, points: Tensor) -> Versions:
    """Sample and differentiate a volume whose slices are as large as a frame."""
    (rows, columns), points = FRAME_SIZE, points.flatten(0, 1)
    grid = VoxelGrid(knots, knots * rows * columns)
    grid.voxels.detach().normal_()
    grid.boxes[:, 2:] = torch.tensor([columns - 1, rows - 1])
    grid.layout.copy_(torch.tensor([[k * rows * columns, rows, columns] for k in range(knots)]))
    inputs = grid.voxels, points
    return (
        lambda: differentiate(grid(points), inputs),
        lambda: differentiate(sample_voxels(grid.voxels, grid.boxes, grid.layout, points), inputs),
    )


def make_slope_limit(shifts: Tensor, axis: int) -> Versions:
    """Limit the slopes of shifts (T, K, G, G) along x or y. The kernel's time includes a copy."""
    nodes, drop = shifts.shape[-1], 1 - MIN_SLOPE
    lines = shifts.view(-1, nodes, nodes if axis else 1).numpy()
    return (
        lambda: kernels.limit_slopes(lines.copy(), np.float32(drop)),
        lambda: grid_coupling.limit_slopes(shifts, 3 - axis, drop),
    )


def make_smoothness(shifts: Tensor) -> Versions:
    """Compute the gradient of the smoothness of shifts (T, K, G, G)."""
    weights = torch.ones(4, shifts.shape[1])
    arrays = shifts.numpy(), weights.numpy()
    return (
        lambda: kernels.smoothness_gradient(*arrays, torch.zeros_like(shifts).numpy()),
        lambda: grid_coupling.smoothness_gradient(shifts, weights),
    )


def differentiate(output: Tensor, inputs: tuple[Tensor, ...]) -> None:
    """Propagate a gradient that is nowhere zero, so that the kernels can skip no point."""
    torch.autograd.grad(output, inputs, torch.ones_like(output))


def compare(
    kernel: Callable[[], object], reference: Callable[[], object], repeats: int
) -> dict[str, float]:
    """Time both versions alternately, after a first run that compiles the kernel."""
    seconds = np.array([[measure(kernel), measure(reference)] for _ in range(1 + repeats)])[1:]
    kernel_ms, reference_ms = (1e3 * np.median(seconds, 0)).round(2).tolist()
    speedup = round(float(np.median(seconds[:, 1] / seconds[:, 0])), 1)
    return {"Numba ms": kernel_ms, "PyTorch ms": reference_ms, "speedup": speedup}


def measure(function: Callable[[], object]) -> float:
    """Return the CPU time of one call in seconds, which is at least the clock's resolution."""
    start = time.process_time()
    function()
    return max(time.process_time() - start, time.get_clock_info("process_time").resolution)


if __name__ == "__main__":
    main()
