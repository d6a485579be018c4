import cv2
import numpy as np
import pytest
from flow_images import make_texture
from scipy import sparse
from scipy.sparse.linalg import spsolve

from omni.preprocess.flow import variational
from omni.preprocess.flow.frame import Frame
from omni.preprocess.flow.solver import NormalEquations
from omni.preprocess.flow.variational import refine_flow
from omni.preprocess.flow.warp import pixel_grid

SIZE = (75, 98)


def refinement_error(first, second, start, truth):
    """Refine the flow `start`, and return the end point error of each pixel."""
    start = np.broadcast_to(np.float32(start), (*SIZE, 2)).copy()
    return np.linalg.norm(refine_flow(Frame(first), Frame(second), start) - truth, axis=-1)


@pytest.mark.parametrize(
    ("iterations", "tolerance"), [(variational.CG_ITERATIONS, 0.1), (80, 1e-3)]
)
def test_solver_matches_scipy(iterations, tolerance):
    """Only one pixel in 50 has a data term, so the solution must propagate far."""
    rng, count = np.random.default_rng(0), SIZE[0] * SIZE[1]
    data = (rng.random(count) < 0.02).astype(np.float32)
    diagonal, coupling = np.stack([data, 2 * data]) + 1e-3, data / 2
    weights = {step: rng.uniform(5, 20, count - step).astype(np.float32) for step in (1, SIZE[1])}
    weights[1][SIZE[1] - 1 :: SIZE[1]] = 0
    rhs = data * rng.normal(1, 1, (2, count)).astype(np.float32)
    upper = sparse.diags(list(weights.values()), list(weights), dtype=float)
    laplacian, off_diagonal = sparse.csgraph.laplacian(upper + upper.T), sparse.diags(coupling)
    matrix = sparse.bmat([[laplacian, off_diagonal], [off_diagonal, laplacian]]) + sparse.diags(
        diagonal.ravel()
    )
    expected = spsolve(matrix.tocsc(), rhs.ravel())
    actual = NormalEquations(diagonal, coupling, weights, SIZE).solve(rhs, iterations).ravel()
    assert np.linalg.norm(actual - expected) < tolerance * np.linalg.norm(expected)


def test_motion_boundary_stays_sharp():
    first, truth = make_texture(SIZE), np.zeros((*SIZE, 2), np.float32)
    second = np.concatenate([np.roll(first[:40], 2, 1), np.roll(first[40:], -2, 1)])
    truth[:40, :, 0], truth[40:, :, 0] = 2, -2
    boundary_error = refinement_error(first, second, truth + 0.4, truth)[[38, 41], 8:-8]
    assert boundary_error.mean() < 0.15


def test_motion_is_recovered_from_chroma_alone():
    chroma = (make_texture(SIZE) // 2 + 64).astype(np.uint8)
    chroma[..., 0] = 128
    first = cv2.cvtColor(chroma, cv2.COLOR_YCrCb2RGB)
    assert cv2.cvtColor(first, cv2.COLOR_RGB2GRAY).std() < 0.5
    assert np.median(refinement_error(first, np.roll(first, 1, 1), (0.3, 0.3), (1, 0))) < 0.05


def test_zoom_is_preserved_without_texture():
    uniform = np.full((*SIZE, 3), 90, np.uint8)
    zoom = 0.05 * (pixel_grid(SIZE) - 40)
    assert refinement_error(uniform, uniform, zoom, zoom).max() < 0.01


def test_flow_is_extrapolated_for_pixels_that_leave_the_frame():
    wide = make_texture((SIZE[0], SIZE[1] + 12))
    assert (
        refinement_error(wide[:, 12:], wide[:, :-12], (11.5, 0.3), (12, 0))[:, -12:].mean() < 0.15
    )


def test_noise_estimate_ignores_texture_and_black_bars():
    image = np.full((160, 160), 120.0)
    image[:, :60] = make_texture((160, 60))[..., 0]
    image += np.random.default_rng(0).normal(0, 8, image.shape)
    image[:40] = 0
    frame = Frame(image.clip(0, 255).astype(np.uint8)[..., None].repeat(3, -1))
    assert frame.noise == pytest.approx(8, rel=0.25)


def test_a_change_of_exposure_does_not_move_a_shaded_wall():
    wall = 20 + 2 * pixel_grid(SIZE)[..., :1] + make_texture(SIZE) / 64
    first, second = (np.rint(wall + offset).astype(np.uint8) for offset in (0, 12))
    assert refinement_error(first, second, (0, 0), 0).mean() < 0.05
