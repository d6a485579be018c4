"""The Numba kernels equal their PyTorch definitions, which are checked against other code."""

import numpy as np
import pytest
import torch
from scipy.ndimage import map_coordinates

from omni.field.model import grid_coupling
from omni.field.model.bands import DepthBands
from omni.field.model.grid_coupling import GridCoupling, couple, limit_slopes, smoothness_gradient
from omni.field.model.volume import VoxelGrid, sample_voxels
from omni.runtime.threads import as_task, limit_cores

FRAMES, KNOTS, NODES = 3, 5, 7

pytestmark = pytest.mark.usefixtures("seeded")
every_axis = pytest.mark.parametrize("axis", [0, 1, 2])


@pytest.fixture
def bands():
    bands = DepthBands(KNOTS)
    bands.limits[1:] = torch.tensor([1.0, KNOTS - 1])
    bands.stiffness.uniform_(1, 3)
    return bands


def make_layer(axis, bands=None):
    """Create a layer that folds, or that is as steep as `project` allows if `bands` are given."""
    layer = GridCoupling(axis, FRAMES, KNOTS, NODES)
    torch.nn.init.normal_(layer.shifts, std=1.5)
    if bands is not None:
        layer.project(bands)
    return layer


def draw_points(count=300):
    """Draw points in and around the grids."""
    return ((1.4 * torch.rand(count, 3) - 0.2) * torch.tensor([1, 1, KNOTS - 1])).requires_grad_()


def assert_same_values_and_gradients(actual, expected, inputs):
    torch.testing.assert_close(actual, expected, atol=1e-5, rtol=1e-5)
    grad = torch.randn_like(expected) * (torch.rand_like(expected) > 0.3)
    gradients = [torch.autograd.grad(result, inputs, grad) for result in (actual, expected)]
    assert all(gradient.any() for gradient in gradients[1])
    torch.testing.assert_close(*gradients, atol=1e-3, rtol=1e-3)


@every_axis
def test_a_coupling_adds_the_interpolated_displacement(axis):
    shifts, points = make_layer(axis).shifts.detach(), draw_points().detach()
    times, expected = (FRAMES - 1) * torch.rand(len(points)), points.clone()
    cells = torch.tensor([NODES - 1, NODES - 1, 1])
    index = torch.column_stack([times, (points * cells).flip(1)]).T
    shift = map_coordinates(shifts.numpy(), index.numpy(), order=1, mode="nearest")
    expected[:, axis] += torch.from_numpy(shift) / cells[axis]
    torch.testing.assert_close(couple(shifts, axis, times, points, False), expected)


@every_axis
@pytest.mark.parametrize("inverse", [False, True])
def test_the_coupling_kernel_equals_pytorch(bands, axis, inverse):
    layer, points = make_layer(axis, bands), draw_points()
    points.detach()[:60, 2] = torch.tensor([0.0, 1, KNOTS - 1]).repeat(20)  # the limits of bands
    frames = torch.randint(-1, FRAMES + 1, (len(points),))
    actual = layer(points, frames, bands, inverse)
    expected = couple(layer.shifts, axis, frames, points, inverse)
    assert_same_values_and_gradients(actual, expected, (layer.shifts, points))


@pytest.mark.parametrize("axis", [0, 1])
def test_the_slope_kernel_equals_pytorch_and_only_changes_lines_that_fold(bands, axis):
    layer, drop = make_layer(axis), 1 - grid_coupling.MIN_SLOPE
    layer.shifts.detach()[0] *= 0.01
    before = layer.shifts.detach().clone()
    layer.project(bands)
    torch.testing.assert_close(layer.shifts, limit_slopes(before, 3 - axis, drop))
    assert before.diff(dim=3 - axis).min() < -2
    assert layer.shifts.diff(dim=3 - axis).min() > -drop - 1e-5
    assert torch.equal(layer.shifts[0], before[0])


def test_both_smoothness_gradients_equal_that_of_the_squared_differences(bands):
    layer, unit = make_layer(0), torch.ones(KNOTS)
    depth = grid_coupling.DEPTH_SMOOTHNESS * torch.tensor([0, 1, 1, 1, 0])
    weights = torch.stack([grid_coupling.TEMPORAL_SMOOTHNESS * unit, depth, unit, unit])
    weights *= bands.stiffness / (FRAMES * (NODES - 1) ** 2)
    squares = (layer.shifts.diff(dim=dim).square().sum((0, 2, 3)) for dim in range(4))
    expected = sum(s @ weight[: len(s)] for s, weight in zip(squares, weights, strict=True))
    (gradient,) = torch.autograd.grad(expected, layer.shifts)
    actual = layer.measure_roughness(bands)
    torch.testing.assert_close(actual, expected)
    torch.testing.assert_close(torch.autograd.grad(actual, layer.shifts)[0], gradient)
    torch.testing.assert_close(smoothness_gradient(layer.shifts.detach(), weights), gradient)


@pytest.fixture
def volume():
    """Slices of different sizes and positions."""
    shapes = torch.tensor([[2, 2], [6, 3], [4, 9], [5, 5], [3, 7]])
    ends = shapes.prod(1).cumsum(0)
    volume = VoxelGrid(KNOTS, int(ends[-1]))
    volume.layout.copy_(torch.column_stack([ends - shapes.prod(1), shapes]))
    volume.boxes.copy_(torch.column_stack([0.2 * torch.rand(KNOTS, 2), shapes.flip(1)]))
    torch.nn.init.normal_(volume.voxels)
    return volume


def test_voxels_are_interpolated_within_and_between_their_slices(volume):
    points = draw_points().detach()
    (x, y, z), expected = points.T.numpy(), np.zeros((len(points), 4), np.float32)
    for knot, (first, rows, columns) in enumerate(volume.layout.tolist()):
        left, top, scale_x, scale_y = volume.boxes[knot].tolist()
        weight = (1 - np.abs(z.clip(0, KNOTS - 1) - knot)).clip(min=0)
        image = volume.voxels.detach()[first:][: rows * columns].view(rows, columns, 4).numpy()
        index = (y - top) * scale_y, (x - left) * scale_x
        for c in range(4):
            expected[:, c] += weight * map_coordinates(
                image[..., c], index, order=1, mode="nearest"
            )
    np.testing.assert_allclose(volume(points).detach(), expected, atol=1e-5)


def test_the_voxel_kernel_equals_pytorch(volume):
    points = draw_points()
    points.detach()[::2, 2].round_()  # rays are sampled on the knots
    expected = sample_voxels(volume.voxels, volume.boxes, volume.layout, points)
    assert_same_values_and_gradients(volume(points), expected, (volume.voxels, points))


@pytest.mark.parametrize("value", [torch.nan, torch.inf, -torch.inf, 1e30])
def test_kernels_stay_within_their_arrays_for_any_point(bands, volume, value):
    points = torch.full((4, 3), 0.5).fill_diagonal_(value).requires_grad_()
    results = [volume(points)]
    for axis, inverse in np.ndindex(3, 2):
        results.append(make_layer(axis, bands)(points, torch.tensor(1), bands, bool(inverse)))
    results = torch.cat(results, 1)
    results.sum().backward()
    assert results[:, :4].abs().max() <= volume.voxels.abs().max() and results[3].isfinite().all()


def test_the_kernels_give_the_same_bits_on_any_number_of_cores(bands):
    def compute(cores):
        torch.manual_seed(0)
        layer, points = GridCoupling(0, 40, len(bands), 64), torch.rand(20000, 3).requires_grad_()
        layer.shifts.detach().normal_()
        with limit_cores(cores), as_task():
            layer.project(bands)
            moved = layer(points, torch.randint(40, (20000,)), bands, True)
            (moved.square().sum() + layer.measure_roughness(bands)).backward()
        return moved, points.grad, layer.shifts.grad

    torch.testing.assert_close(compute(3), compute(1), rtol=0, atol=0)
