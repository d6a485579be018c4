"""Digital image correlation and strain on images with a known deformation."""

import cv2
import numpy as np
import pytest
from scipy.ndimage import map_coordinates, spline_filter

from omni.apps.measure.correlation import SubsetMatcher
from omni.apps.measure.deformation import compute_strain, fit_gradients

SIZE = (280, 300)
CENTER = np.array([150.0, 140.0])
STEP = 8


def make_speckle_image():
    """Return an (H, W) random speckle pattern."""
    noise = np.random.default_rng(0).normal(size=SIZE)
    noise = cv2.GaussianBlur(noise, (0, 0), 1.5)
    return (255 * (noise - noise.min()) / np.ptp(noise)).astype(np.float32)


def deform(image, matrix, shift):
    """Warp an image by a linear map about its center, followed by a shift."""
    y, x = np.indices(SIZE) + 0.5
    before = (np.stack([x, y], -1) - CENTER - shift) @ np.linalg.inv(matrix).T + CENTER - 0.5
    coefficients = spline_filter(image.astype(np.float64))
    return map_coordinates(
        coefficients, [before[..., 1], before[..., 0]], order=3, mode="mirror", prefilter=False
    ).astype(np.float32)


def make_grid():
    x, y = np.arange(80.5, 220, STEP), np.arange(80.5, 200, STEP)
    return np.stack(np.meshgrid(x, y), -1)


@pytest.mark.parametrize("amount", [0.005, 0.05, 0.3])
@pytest.mark.parametrize("tensor", ["green-lagrange", "small"])
def test_strain_matches_a_known_stretch_and_shear(amount, tensor):
    matrix, shift = np.array([[1 + amount, amount / 2], [0, 1 - amount / 3]]), np.array([1.3, -0.7])
    reference, points = make_speckle_image(), make_grid()
    truth = (points - CENTER) @ matrix.T + CENTER + shift
    start = truth + np.random.default_rng(1).normal(size=truth.shape) * 0.4
    gradient = np.broadcast_to(matrix, (points[..., 0].size, 2, 2))
    positions, zncc = SubsetMatcher(reference, points.reshape(-1, 2), 33).find(
        deform(reference, matrix, shift), start.reshape(-1, 2).astype(np.float32), gradient
    )
    assert zncc.min() > 0.98
    assert np.abs(positions.reshape(truth.shape) - truth).max() < 0.01
    displacement = (positions.reshape(points.shape) - points) * (1, -1)
    strain = compute_strain(displacement, np.ones(points.shape[:2], bool), STEP, 40, tensor)
    upright = matrix * [[1, -1], [-1, 1]]  # y points up
    square = upright.T @ upright if tensor == "green-lagrange" else upright + upright.T
    expected = (square - (1 if tensor == "green-lagrange" else 2) * np.eye(2)) / 2
    for name, value in (("xx", expected[0, 0]), ("yy", expected[1, 1]), ("xy", expected[0, 1])):
        assert np.mean(getattr(strain, name)) == pytest.approx(value, rel=0.02, abs=2e-4)
    low, high = np.linalg.eigvalsh(expected)
    assert strain.largest.mean() == pytest.approx(high, rel=0.02, abs=2e-4)
    assert strain.least.mean() == pytest.approx(low, rel=0.02, abs=2e-4)


def test_occluded_subsets_leave_a_gap_in_the_strain():
    reference, points = make_speckle_image(), make_grid()
    other = reference.copy()
    other[110:170, 120:180] = make_speckle_image().T[:60, :60]
    flat = points.reshape(-1, 2).astype(np.float32)
    gradient = np.broadcast_to(np.eye(2), (len(flat), 2, 2))
    _, zncc = SubsetMatcher(reference, flat, 33).find(other, flat, gradient)
    known = zncc.reshape(points.shape[:2]) > 0.8
    inner = (np.abs(points - CENTER) < 14).all(-1)
    assert not known[inner].any() and known[:3].all()
    strain = compute_strain(np.zeros(points.shape), known, STEP, 24, "small")
    assert np.isnan(strain.xx[inner]).any() and np.nanmax(np.abs(strain.xx)) == 0


@pytest.mark.parametrize(
    "shift", [(-1.5, 0), (1.5, 0), (0, -4.5), (0, 0.7), (0, 0), (20.3, 0), (-12.4, 11.6)]
)
def test_strain_is_unbiased_at_the_border_and_empty_where_most_of_a_subset_is_outside(shift):
    surface, crop = make_speckle_image(), np.s_[100:173, 100:189]
    points = np.stack(np.meshgrid(np.arange(16.5, 73, STEP), np.arange(16.5, 57, STEP)), -1)
    flat, shifted = points.reshape(-1, 2), deform(surface, np.eye(2), shift)
    positions, score = SubsetMatcher(surface[crop], flat, 33).find(
        shifted[crop], flat + shift + 0.4, np.tile(np.eye(2), (len(flat), 1, 1))
    )
    displacement = (positions.reshape(points.shape) - points) * (1, -1)
    result = compute_strain(displacement, score.reshape(points.shape[:2]) > 0.8, STEP, 40, "small")
    pixels = (points + shift)[..., None, :] + np.arange(-16, 17)[:, None]
    inside = ((pixels >= 0.5) & (pixels <= (88.5, 72.5))).mean(-2).prod(-1) >= 0.5
    np.testing.assert_array_equal(np.isfinite(result.largest), inside)
    assert np.nanmax(np.abs(result.largest)) < 5e-4


def make_positions(step, count=21):
    """Return the x (right) and y (up) of a grid (R, C), from its center."""
    ticks = step * (np.arange(count) - count // 2.0)
    return np.meshgrid(ticks, -ticks)


@pytest.mark.parametrize(("step", "window"), [(2, 16), (8, 40), (20, 60)])
@pytest.mark.parametrize("slip", [5, 60])
@pytest.mark.parametrize("slope", [0, 0.5])
@pytest.mark.parametrize("has_gap", [False, True])
def test_strain_at_the_edge_is_that_of_the_specimen(step, window, slip, slope, has_gap):
    """A stretched strip slides past a static backdrop. Subsets across its edges may be unknown."""
    x, y = make_positions(step)
    distance = np.abs(x - slope * y) / step
    is_specimen = distance < 4.2
    known = is_specimen | (distance > 5.7) | (not has_gap)
    displacement = np.stack([-0.003 * x, slip + 0.01 * y], -1) * is_specimen[..., None]
    strain = compute_strain(displacement, known, step, window, "small")
    assert np.isfinite(strain.xx[2:-2][is_specimen[2:-2]]).all()
    for values, expected in ((strain.xx, -0.003), (strain.yy, 0.01), (strain.xy, 0)):
        assert np.nanmax(np.abs(values - expected * is_specimen)) < 1e-9


def test_a_specimen_is_apart_from_the_backdrop_although_its_clamped_end_rests():
    x, y = make_positions(STEP)
    is_specimen = np.abs(x) < STEP + 1
    displacement = np.stack([0 * x, 0.2 * (y - y.min())], -1) * is_specimen[..., None]
    strain = compute_strain(displacement, np.ones(x.shape, bool), STEP, 40, "small")
    np.testing.assert_allclose(strain.yy[:-4], 0.2 * is_specimen[:-4], atol=1e-9)
    np.testing.assert_allclose(strain.xy[:-4], 0, atol=1e-9)


def test_a_shear_band_and_scattered_gaps_do_not_divide_a_surface():
    """The band peaks at a shear of 25%. Each gradient must be that of a plane fitted to all."""
    x, y = make_positions(STEP)
    rng = np.random.default_rng(0)
    displacement = np.stack([0.3 * x, 4 * np.tanh(x / 16)], -1) + rng.normal(0, 0.02, (21, 21, 2))
    known = rng.random(x.shape) > 0.15
    gradient = fit_gradients(displacement, known, STEP, 2)
    for row, column in np.argwhere(known[2:-2, 2:-2]) + 2:
        used = known & (np.maximum(abs(x - x[row, column]), abs(y - y[row, column])) <= 2 * STEP)
        terms = np.stack([x[used], -y[used], np.ones(used.sum())], -1)
        expected = np.linalg.lstsq(terms, displacement[used])[0][:2].T
        np.testing.assert_allclose(gradient[row, column], expected, atol=0.02)
