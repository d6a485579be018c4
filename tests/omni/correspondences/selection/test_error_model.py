"""Features, equivariance and calibration of the error ellipses."""

import runpy
from dataclasses import replace
from pathlib import Path

import numpy as np
import pytest
import torch
from fits import make_predictor

from omni.config import load_config
from omni.correspondences.appearance import measure_alignment
from omni.correspondences.selection.error_model import NUM_AXES, NUM_SCALARS, compute_error_features
from omni.correspondences.selection.network import load_default_network
from omni.evaluation.metrics import evaluate
from omni.evaluation.truth import load_truth
from omni.geometry.coords import pixel_centers
from omni.geometry.covariance import covariance
from omni.io.tracks.api import Tracks
from omni.io.video.writing import write_video
from omni.pipeline.optimize import preprocess_video
from omni.storage.store import Store
from scripts.synthetic.clip import make_clip

SCRIPTS = Path(__file__).resolve().parents[4] / "scripts"
SIDE = 256
FRAMES = 9
QUERY_FRAMES = np.array([0, 4, 8])


def render_waves(*directions, shift=(0.0, 0.0), side=SIDE):
    """Render a sum of sine waves whose wave vectors are given at a 256 px short side."""
    xy = pixel_centers((side, side)) * SIDE / side - shift
    gray = 128 + sum(50 * np.sin(xy @ np.array(item)) for item in directions)
    return np.dstack([gray.round().astype(np.uint8)] * 3)


def make_drifting_tracks():
    """Return three slightly drifting tracks and their noisy positions before smoothing."""
    steps, noise = np.random.default_rng(0).normal(size=(2, 3, FRAMES, 2)).astype(np.float32)
    xy = np.float32([[60, 80], [120, 150], [200, 90]])[:, None] + 0.2 * steps.cumsum(1)
    return xy, xy + 0.05 * noise


def predict_covariance(xy, raw, image, sigma=0.3):
    quality = np.float32([0.95, 0.97, sigma])[:, None, None] * np.ones(xy.shape[:2], np.float32)
    values = compute_error_features(xy, raw, quality, QUERY_FRAMES, np.stack([image] * FRAMES))
    return covariance(*load_default_network().error_model(values).movedim(-1, 0).numpy())


def test_alignment_recovers_a_shift_despite_a_brightness_change():
    texture = (0.9, 0.2), (-0.3, 0.8)
    video = np.stack([render_waves(*texture), render_waves(*texture, shift=(0.3, -0.2)) + 12])
    step, *_ = measure_alignment(video, np.full((1, 2, 2), 100.5, np.float32), np.array([0]))
    assert step[0].tolist() == pytest.approx([0, -0.3 + 0.2j], abs=0.06)


def test_a_point_on_stripes_is_less_certain_along_them():
    predicted = predict_covariance(*make_drifting_tracks(), render_waves((0.5, 0.5)))
    along, across = (
        np.array(direction) @ predicted @ np.array(direction) for direction in ((1, -1), (1, 1))
    )
    assert np.median(along / across) > 2


def test_ellipses_rotate_with_the_image():
    image, rotation = render_waves((0.9, 0.2), (0.1, 0.3)), np.float32([[0, 1], [-1, 0]])
    rotated = ((item - SIDE / 2) @ rotation.T + SIDE / 2 for item in make_drifting_tracks())
    expected = rotation @ predict_covariance(*make_drifting_tracks(), image) @ rotation.T
    np.testing.assert_allclose(predict_covariance(*rotated, np.rot90(image)), expected, 0.03, 1e-3)


def test_ellipses_do_not_depend_on_the_processing_size():
    texture = (0.4, 0.1), (0.1, 0.3)
    small = predict_covariance(*make_drifting_tracks(), render_waves(*texture))
    large = predict_covariance(
        *(2 * item for item in make_drifting_tracks()), render_waves(*texture, side=2 * SIDE), 0.6
    )
    assert np.median(abs(large / small - 1)) < 0.05


def test_ellipses_round_trip_and_default_to_circles(small_store, tmp_path):
    tracks = make_predictor(small_store).tracks(np.array([[0, 12.0, 9.0], [2.5, 9.0, 20.0]]))
    assert (np.linalg.eigvalsh(tracks.covariance) > 0).all() and tracks.correlation.any()
    tracks.save(tmp_path / "full.npz")
    np.testing.assert_array_equal(Tracks.load(tmp_path / "full.npz").covariance, tracks.covariance)
    isotropic = {k: v for k, v in tracks.to_arrays().items() if k not in ("aspect", "correlation")}
    np.savez(tmp_path / "isotropic.npz", **isotropic)
    circles = tracks.sigma[..., None, None] ** 2 * np.eye(2)
    np.testing.assert_allclose(Tracks.load(tmp_path / "isotropic.npz").covariance, circles)


@pytest.mark.slow
def test_training_recovers_the_covariance_of_gaussian_errors(monkeypatch):
    """One scalar feature encodes the size and one axis the direction of 3:1 ellipses."""
    monkeypatch.syspath_prepend(str(SCRIPTS))
    train = runpy.run_path(str(SCRIPTS / "train_uncertainty.py"))["train"]
    torch.manual_seed(1)
    values, angle = 0.3 * torch.randn(20000, NUM_SCALARS + 2 * NUM_AXES), 3.14 * torch.rand(20000)
    values[:, NUM_SCALARS], values[:, NUM_SCALARS + NUM_AXES] = (2 * angle).cos(), (2 * angle).sin()
    rotation = torch.stack([angle.cos(), -angle.sin(), angle.sin(), angle.cos()], 1).view(-1, 2, 2)
    root = rotation * torch.tensor([3.0, 1.0]) * values[:, 1, None, None].exp()
    model = train(values, (root @ torch.randn(20000, 2, 1))[..., 0], 16, 800)
    predicted, inverse = covariance(*model(values).T.numpy()), root.inverse().numpy()
    ratios = np.sqrt(np.linalg.eigvalsh(inverse @ predicted @ inverse.swapaxes(1, 2)))
    assert np.median(ratios, 0) == pytest.approx([1, 1], abs=0.2)


@pytest.mark.slow
def test_errors_of_a_new_clip_lie_within_their_ellipses(tmp_path):
    clip = make_clip("blocks", 8, (192, 256), 77)
    clip.save_clip(tmp_path / "truth.npz")
    write_video(tmp_path / "clip.mp4", clip.video, 24.0)
    config = load_config("cpu", ["flow.workers=1", "descriptors.provider=none"])
    preprocess_video(tmp_path / "clip.mp4", tmp_path / "run", config=config)
    truth = load_truth(tmp_path / "truth.npz")
    tracks = make_predictor(Store.open(tmp_path / "run")).tracks(truth.query_points)
    swapped = replace(tracks, aspect=1 / tracks.aspect)
    predicted, wrong = (evaluate(item, truth, "given")["sigma"] for item in (tracks, swapped))
    # The coverage of a single clip deviates from the average by several percent.
    assert 0.58 < predicted["within_1"] < 0.8 and predicted["within_2"] > max(
        0.84, wrong["within_2"]
    )
