"""Digital image correlation and strain on pictures that are deformed by a known map."""

import cv2
import numpy as np
import pytest
from scipy.ndimage import map_coordinates, spline_filter

from omni.measurement.correlation import SubsetMatcher
from omni.measurement.deformation import compute_strain

SIZE, MIDDLE, STEP = (280, 300), np.array([150.0, 140.0]), 8


def speckled():
    """A picture (H, W) with speckles of some pixels."""
    noise = np.random.default_rng(0).normal(size=SIZE)
    noise = cv2.GaussianBlur(noise, (0, 0), 1.5)
    return (255 * (noise - noise.min()) / np.ptp(noise)).astype(np.float32)


def deformed(picture, matrix, shift):
    """The picture after its points were moved by a matrix around the middle, and a shift."""
    y, x = np.indices(SIZE) + 0.5
    before = (np.stack([x, y], -1) - MIDDLE - shift) @ np.linalg.inv(matrix).T + MIDDLE - 0.5
    coefficients = spline_filter(picture.astype(np.float64))
    return map_coordinates(
        coefficients, [before[..., 1], before[..., 0]], order=3, mode="mirror", prefilter=False
    ).astype(np.float32)


def grid():
    x, y = np.arange(80.5, 220, STEP), np.arange(80.5, 200, STEP)
    return np.stack(np.meshgrid(x, y), -1)


@pytest.mark.parametrize("amount", [0.005, 0.05, 0.3])
@pytest.mark.parametrize("tensor", ["green-lagrange", "small"])
def test_a_sheet_is_strained_as_it_was_stretched_and_sheared(amount, tensor):
    matrix, shift = np.array([[1 + amount, amount / 2], [0, 1 - amount / 3]]), np.array([1.3, -0.7])
    reference, points = speckled(), grid()
    truth = (points - MIDDLE) @ matrix.T + MIDDLE + shift
    start = truth + np.random.default_rng(1).normal(size=truth.shape) * 0.4
    gradient = np.broadcast_to(matrix, (points[..., 0].size, 2, 2))
    places, alike = SubsetMatcher(reference, points.reshape(-1, 2), 33).find(
        deformed(reference, matrix, shift), start.reshape(-1, 2).astype(np.float32), gradient
    )
    assert alike.min() > 0.98
    assert np.abs(places.reshape(truth.shape) - truth).max() < 0.01
    moved = (places.reshape(points.shape) - points) * (1, -1)
    found = compute_strain(moved, np.ones(points.shape[:2], bool), STEP, 40, tensor)
    upright = matrix * [[1, -1], [-1, 1]]  # y points up
    square = upright.T @ upright if tensor == "green-lagrange" else upright + upright.T
    expected = (square - (1 if tensor == "green-lagrange" else 2) * np.eye(2)) / 2
    for name, value in (("xx", expected[0, 0]), ("yy", expected[1, 1]), ("xy", expected[0, 1])):
        assert np.mean(getattr(found, name)) == pytest.approx(value, rel=0.02, abs=2e-4)
    low, high = np.linalg.eigvalsh(expected)
    assert found.largest.mean() == pytest.approx(high, rel=0.02, abs=2e-4)
    assert found.least.mean() == pytest.approx(low, rel=0.02, abs=2e-4)


def test_a_part_that_is_not_there_is_lost_and_leaves_a_gap_in_the_strain():
    reference, points = speckled(), grid()
    other = reference.copy()
    other[110:170, 120:180] = speckled().T[:60, :60]
    flat = points.reshape(-1, 2).astype(np.float32)
    gradient = np.broadcast_to(np.eye(2), (len(flat), 2, 2))
    _, alike = SubsetMatcher(reference, flat, 33).find(other, flat, gradient)
    known = alike.reshape(points.shape[:2]) > 0.8
    inner = (np.abs(points - MIDDLE) < 14).all(-1)
    assert not known[inner].any() and known[:3].all()
    still = compute_strain(np.zeros(points.shape), known, STEP, 24, "small")
    assert np.isnan(still.xx[inner]).any() and np.nanmax(np.abs(still.xx)) == 0


@pytest.mark.parametrize("shift", [(-1.5, 0), (1.5, 0), (0, -4.5), (0, 0.7), (0, 0)])
def test_strain_is_empty_exactly_where_a_subset_leaves_the_image(shift):
    surface, crop = speckled(), np.s_[100:173, 100:189]
    points = np.stack(np.meshgrid(np.arange(16.5, 73, STEP), np.arange(16.5, 57, STEP)), -1)
    flat, shifted = points.reshape(-1, 2), deformed(surface, np.eye(2), shift)
    positions, score = SubsetMatcher(surface[crop], flat, 33).find(
        shifted[crop], flat + shift, np.tile(np.eye(2), (len(flat), 1, 1))
    )
    displacement = (positions.reshape(points.shape) - points) * (1, -1)
    result = compute_strain(displacement, score.reshape(points.shape[:2]) > 0.8, STEP, 40, "small")
    inside = ((points + shift >= 16.5) & (points + shift <= (72.5, 56.5))).all(-1)
    np.testing.assert_array_equal(np.isfinite(result.largest), inside)
    assert np.nanmax(np.abs(result.largest)) < 5e-4
