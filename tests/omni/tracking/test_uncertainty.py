"""Error ellipses: what they are learned from, how they turn and scale, and that they hold."""

import runpy
from dataclasses import replace
from pathlib import Path

import numpy as np
import pytest
import torch

from omni.config import load_config
from omni.evaluation.metrics import evaluate
from omni.evaluation.synthetic.clip import make_clip
from omni.evaluation.truth import load_truth
from omni.geometry.coords import pixel_centers
from omni.geometry.covariance import covariance
from omni.io.tracks.api import Tracks
from omni.io.video.writing import write_video
from omni.pipeline.stages import preprocess_video
from omni.storage.store import Store
from omni.tracking.appearance import measure_alignment
from omni.tracking.predictor import TrackPredictor
from omni.tracking.selection.network import load_default_network
from omni.tracking.uncertainty import NUM_AXES, NUM_SCALARS, compute_error_features

SCRIPTS = Path(__file__).resolve().parents[3] / "scripts"
SIDE, FRAMES = 256, 9
QUERIED = np.array([0, 4, 8])


def waves(*directions, shift=(0.0, 0.0), side=SIDE):
    """A picture of sine waves with some wave vectors, at a short side of 256."""
    xy = pixel_centers((side, side)) * SIDE / side - shift
    gray = 128 + sum(50 * np.sin(xy @ np.array(each)) for each in directions)
    return np.dstack([gray.round().astype(np.uint8)] * 3)


def wandering():
    """Three tracks that are a little off, and the positions that they were smoothed from."""
    steps, noise = np.random.default_rng(0).normal(size=(2, 3, FRAMES, 2)).astype(np.float32)
    xy = np.float32([[60, 80], [120, 150], [200, 90]])[:, None] + 0.2 * steps.cumsum(1)
    return xy, xy + 0.05 * noise


def ellipses(xy, raw, picture, sigma=0.3):
    told = np.float32([0.95, 0.97, sigma])[:, None, None] * np.ones(xy.shape[:2], np.float32)
    values = compute_error_features(xy, raw, told, QUERIED, np.stack([picture] * FRAMES))
    return covariance(*load_default_network().error_model(values).movedim(-1, 0).numpy())


def test_alignment_finds_the_shift_of_a_patch_also_in_other_light():
    texture = (0.9, 0.2), (-0.3, 0.8)
    video = np.stack([waves(*texture), waves(*texture, shift=(0.3, -0.2)) + 12])
    step, *_ = measure_alignment(video, np.full((1, 2, 2), 100.5, np.float32), np.array([0]))
    assert step[0].tolist() == pytest.approx([0, -0.3 + 0.2j], abs=0.06)


def test_a_point_on_stripes_is_less_certain_along_them():
    found = ellipses(*wandering(), waves((0.5, 0.5)))
    along, across = (np.array(way) @ found @ np.array(way) for way in ((1, -1), (1, 1)))
    assert np.median(along / across) > 2


def test_ellipses_turn_with_the_picture():
    picture, turn = waves((0.9, 0.2), (0.1, 0.3)), np.float32([[0, 1], [-1, 0]])
    turned = ((each - SIDE / 2) @ turn.T + SIDE / 2 for each in wandering())
    expected = turn @ ellipses(*wandering(), picture) @ turn.T
    np.testing.assert_allclose(ellipses(*turned, np.rot90(picture)), expected, 0.03, 1e-3)


def test_ellipses_do_not_depend_on_the_processing_size():
    texture = (0.4, 0.1), (0.1, 0.3)
    small = ellipses(*wandering(), waves(*texture))
    large = ellipses(*(2 * each for each in wandering()), waves(*texture, side=2 * SIDE), 0.6)
    assert np.median(abs(large / small - 1)) < 0.05


def test_files_keep_the_ellipses_and_older_ones_have_circles(small_store, tmp_path):
    tracks = TrackPredictor(small_store, None, 256).tracks(
        np.array([[0, 12.0, 9.0], [2.5, 9.0, 20.0]])
    )
    assert (np.linalg.eigvalsh(tracks.covariance) > 0).all() and tracks.correlation.any()
    tracks.save(tmp_path / "new.npz")
    np.testing.assert_array_equal(Tracks.load(tmp_path / "new.npz").covariance, tracks.covariance)
    older = {k: v for k, v in tracks.to_arrays().items() if k not in ("aspect", "correlation")}
    np.savez(tmp_path / "old.npz", **older)
    circles = tracks.sigma[..., None, None] ** 2 * np.eye(2)
    np.testing.assert_allclose(Tracks.load(tmp_path / "old.npz").covariance, circles)


@pytest.mark.slow
def test_training_finds_the_covariance_of_gaussian_errors(monkeypatch):
    """One feature tells their size, and one axis their direction: three times as long as wide."""
    monkeypatch.syspath_prepend(str(SCRIPTS))
    train = runpy.run_path(str(SCRIPTS / "train_uncertainty.py"))["train"]
    torch.manual_seed(1)
    values, angle = 0.3 * torch.randn(20000, NUM_SCALARS + 2 * NUM_AXES), 3.14 * torch.rand(20000)
    values[:, NUM_SCALARS], values[:, NUM_SCALARS + NUM_AXES] = (2 * angle).cos(), (2 * angle).sin()
    turn = torch.stack([angle.cos(), -angle.sin(), angle.sin(), angle.cos()], 1).view(-1, 2, 2)
    root = turn * torch.tensor([3.0, 1.0]) * values[:, 1, None, None].exp()
    model = train(values, (root @ torch.randn(20000, 2, 1))[..., 0], 16, 800)
    found, inverse = covariance(*model(values).T.numpy()), root.inverse().numpy()
    ratios = np.sqrt(np.linalg.eigvalsh(inverse @ found @ inverse.swapaxes(1, 2)))
    assert np.median(ratios, 0) == pytest.approx([1, 1], abs=0.2)


@pytest.mark.slow
def test_errors_of_a_new_clip_lie_within_their_ellipses(tmp_path):
    clip = make_clip("blocks", 8, (192, 256), 77)
    clip.save_clip(tmp_path / "truth.npz")
    write_video(tmp_path / "clip.mp4", clip.video, 24.0)
    config = load_config("cpu", ["flow.workers=1", "descriptors.provider=none"])
    preprocess_video(tmp_path / "clip.mp4", tmp_path / "run", config)
    truth = load_truth(tmp_path / "truth.npz")
    tracks = TrackPredictor(Store.open(tmp_path / "run"), None, 1024).tracks(truth.query_points)
    crossed = replace(tracks, aspect=1 / tracks.aspect)
    found, wrong = (evaluate(each, truth, "given")["sigma"] for each in (tracks, crossed))
    # Single clips scatter by several per cent around the shares of all.
    assert 0.58 < found["within_1"] < 0.8 and found["within_2"] > max(0.84, wrong["within_2"])
