import pytest
import torch

from omni.geometry.splines import (
    bspline_weights,
    catmull_rom_weights,
    evaluate_spline,
    locate_cells,
)


def make_curve(weights, table):
    return lambda times: evaluate_spline(table, *weights(times))


def second_difference_jump(function, end):
    """Return the largest jump of the second difference, relative to its largest magnitude."""
    step = 1e-3
    value = function(torch.arange(0, end, step, dtype=torch.float64))
    second = value.diff(dim=0).diff(dim=0)
    return float(second.diff(dim=0).abs().max() / second.abs().max())


@pytest.mark.parametrize("num_frames", [2, 7, 11])
def test_bspline_reproduces_a_line_over_every_frame(num_frames):
    count = num_frames + 2
    times = torch.linspace(0, num_frames - 1, 41, dtype=torch.float64)
    index, weights = bspline_weights(times, count)
    assert 0 <= index.min() and index.max() < count
    assert (weights >= 0).all() and torch.allclose(weights.sum(1), torch.ones(41).double())
    line = evaluate_spline(torch.arange(count, dtype=torch.float64), index, weights)
    assert torch.allclose(line, times + 1)


def test_only_bspline_has_continuous_second_derivative():
    table = torch.randn(9, 2, dtype=torch.float64, generator=torch.Generator().manual_seed(0))
    bspline = make_curve(lambda t: bspline_weights(t, 9), table)
    catmull_rom = make_curve(lambda t: catmull_rom_weights(t, 9), table)
    assert second_difference_jump(bspline, 6.0) < 0.01
    assert second_difference_jump(catmull_rom, 8.0) > 0.1


def test_catmull_rom_interpolates_frames_and_is_c1():
    table = torch.randn(6, 2, 3, dtype=torch.float64, generator=torch.Generator().manual_seed(1))
    spline = make_curve(lambda t: catmull_rom_weights(t, 6), table)
    assert torch.equal(spline(torch.arange(6).double()), table)
    derivative = spline(torch.arange(0, 5, 1e-4, dtype=torch.float64)).diff(dim=0)
    assert derivative.diff(dim=0).abs().max() < 0.01 * derivative.abs().max()


@pytest.mark.parametrize("num_frames", [2, 3, 7])
def test_catmull_rom_reproduces_a_line_up_to_the_ends(num_frames):
    times = torch.linspace(0, num_frames - 1, 43, dtype=torch.float64)
    index, weights = catmull_rom_weights(times, num_frames)
    line = evaluate_spline(torch.arange(num_frames, dtype=torch.float64), index, weights)
    assert torch.allclose(line, times)


@pytest.mark.parametrize("num_frames", [1, 2, 5])
def test_catmull_rom_clamps_times_outside_the_video(num_frames):
    table = torch.randn(num_frames, 2)
    spline = make_curve(lambda t: catmull_rom_weights(t, num_frames), table)
    assert torch.allclose(spline(torch.tensor([-3.0, num_frames + 4.0])), table[[0, -1]])


@pytest.mark.parametrize("count", [4, torch.tensor(4)])
def test_cells_stay_among_the_nodes_and_pass_gradients_only_between_them(count):
    position = torch.tensor([-2, 0, 1.25, 3, 9, torch.inf, torch.nan], requires_grad=True)
    cell, fraction = locate_cells(position, count)
    assert cell.tolist() == [0, 0, 1, 2, 2, 2, 0] and fraction.tolist() == [0, 0, 0.25, 1, 1, 1, 0]
    assert torch.autograd.grad(fraction.sum(), position)[0].tolist() == [0, 1, 1, 1, 0, 0, 0]
