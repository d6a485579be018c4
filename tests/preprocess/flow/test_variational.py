import cv2
import numpy as np
import pytest
from pictures import texture
from scipy import sparse
from scipy.sparse.linalg import spsolve

from omni.preprocess.flow import variational
from omni.preprocess.flow.frame import Frame
from omni.preprocess.flow.variational import _System, refine_flow
from omni.preprocess.flow.warp import pixel_grid

SIZE = (75, 98)


def error(first, second, start, truth):
    """Of each pixel after refinement, pixels."""
    start = np.broadcast_to(np.float32(start), (*SIZE, 2)).copy()
    return np.linalg.norm(refine_flow(Frame(first), Frame(second), start) - truth, axis=-1)


@pytest.mark.parametrize(("iterations", "left"), [(variational.ITERATIONS, 0.1), (80, 1e-3)])
def test_the_system_is_solved_as_scipy_solves_it(monkeypatch, iterations, left):
    """One pixel in fifty has data, so that the solution has to spread far."""
    monkeypatch.setattr(variational, "ITERATIONS", iterations)
    random, count = np.random.default_rng(0), SIZE[0] * SIZE[1]
    data = (random.random(count) < 0.02).astype(np.float32)
    diagonal, coupling = np.stack([data, 2 * data]) + 1e-3, data / 2
    links = {step: random.uniform(5, 20, count - step).astype(np.float32) for step in (1, SIZE[1])}
    links[1][SIZE[1] - 1 :: SIZE[1]] = 0
    right = data * random.normal(1, 1, (2, count)).astype(np.float32)
    upper = sparse.diags(list(links.values()), list(links), dtype=float)
    smooth, both = sparse.csgraph.laplacian(upper + upper.T), sparse.diags(coupling)
    matrix = sparse.bmat([[smooth, both], [both, smooth]]) + sparse.diags(diagonal.ravel())
    expected = spsolve(matrix.tocsc(), right.ravel())
    found = _System(diagonal, coupling, links, SIZE).solve(right).ravel()
    assert np.linalg.norm(found - expected) < left * np.linalg.norm(expected)


def test_a_motion_border_stays_sharp():
    first, truth = texture(SIZE), np.zeros((*SIZE, 2), np.float32)
    second = np.concatenate([np.roll(first[:40], 2, 1), np.roll(first[40:], -2, 1)])
    truth[:40, :, 0], truth[40:, :, 0] = 2, -2
    beside = error(first, second, truth + 0.4, truth)[[38, 41], 8:-8]
    assert beside.mean() < 0.15


def test_colours_of_the_same_brightness_tell_motion():
    chroma = (texture(SIZE) // 2 + 64).astype(np.uint8)
    chroma[..., 0] = 128
    first = cv2.cvtColor(chroma, cv2.COLOR_YCrCb2RGB)
    assert cv2.cvtColor(first, cv2.COLOR_RGB2GRAY).std() < 0.5
    assert np.median(error(first, np.roll(first, 1, 1), (0.3, 0.3), (1, 0))) < 0.05


def test_a_zoom_goes_on_where_there_is_no_texture():
    even = np.full((*SIZE, 3), 90, np.uint8)
    zoom = 0.05 * (pixel_grid(SIZE) - 40)
    assert error(even, even, zoom, zoom).max() < 0.01


def test_what_leaves_the_picture_moves_as_what_stays():
    wide = texture((SIZE[0], SIZE[1] + 12))
    assert error(wide[:, 12:], wide[:, :-12], (11.5, 0.3), (12, 0))[:, -12:].mean() < 0.15


def test_noise_is_measured_beside_texture_and_black_bars():
    picture = np.full((160, 160), 120.0)
    picture[:, :60] = texture((160, 60))[..., 0]
    picture += np.random.default_rng(0).normal(0, 8, picture.shape)
    picture[:40] = 0
    frame = Frame(picture.clip(0, 255).astype(np.uint8)[..., None].repeat(3, -1))
    assert frame.noise == pytest.approx(8, rel=0.25)


def test_a_change_of_exposure_does_not_move_a_shaded_wall():
    wall = 20 + 2 * pixel_grid(SIZE)[..., :1] + texture(SIZE) / 64
    first, second = (np.rint(wall + light).astype(np.uint8) for light in (0, 12))
    assert error(first, second, (0, 0), 0).mean() < 0.05
