"""The training of the error model: its clips, its examples and its fit."""

import numpy as np
import pytest
import torch

from omni.geometry.coords import locate_pixels
from omni.io.video.source import open_video
from omni.tracking.errors.distribution import compute_confidence
from omni.tracking.errors.model import RIVAL_FEATURES, TEXTURE_FEATURES, WEIGHTS_PATH, ErrorModel
from scripts.error_model import clips
from scripts.error_model.dataset import prepare_examples, read_examples
from scripts.error_model.examples import Examples
from scripts.error_model.fitting import Schedule, fit_model
from scripts.error_model.scenes import LAYOUTS, sample_scene
from scripts.synthetic.clip import render

PHOTOGRAPHS = [np.random.default_rng(0).integers(256, size=(24, 32, 3), dtype=np.uint8)]


def test_the_clips_are_many_and_some_are_long():
    assert len({recipe.seed for recipe in clips.RECIPES}) >= 60
    assert sum(recipe.num_frames >= 100 for recipe in clips.RECIPES) >= 3
    assert {recipe.layout for recipe in clips.RECIPES} == set(LAYOUTS)


@pytest.mark.parametrize("layout", ["limbs", "travel", "markers", "throws"])
def test_the_truth_follows_the_colors_at_any_speed(layout):
    scene = sample_scene(layout, (48, 64), 3.0, PHOTOGRAPHS, np.random.default_rng(1))
    clip = render(scene, 3)
    queries = np.float32([(1, y + 0.5, x + 0.5) for y in range(48) for x in range(64)])
    tracks, visible = clip.track(queries)
    np.testing.assert_allclose(tracks[:, 1], queries[:, :0:-1], atol=1e-3)
    has_moved = visible[:, 2] & (np.linalg.norm(tracks[:, 2] - tracks[:, 1], axis=1) > 1)
    start, followed, resting = (
        clip.video[t][locate_pixels(tracks[has_moved, k], (48, 64))].astype(float)
        for t, k in ((1, 1), (2, 2), (2, 1))
    )
    assert np.abs(followed - start).mean() < np.abs(resting - start).mean()


def fit(error, **features):
    """Fit a model to errors (K,), and return what it predicts for them."""
    zeros = torch.zeros_like(error)
    names = "provisional_sigma", "guess_sigma", *TEXTURE_FEATURES
    names += "bareness", "is_sighted", "is_assumed", "camera_distance"
    features = dict.fromkeys(names, zeros) | dict.fromkeys(RIVAL_FEATURES, zeros - 4) | features
    columns = torch.stack(list(features.values()), 1)
    examples = Examples(columns, error, zeros == 0, zeros == 0)
    return fit_model(list(features), examples, Schedule(300, guess_steps=100, noise=0))(columns)


def test_the_fit_finds_the_quantile_and_the_probability():
    torch.manual_seed(0)
    doubt = torch.rand(20_000)
    error = (4 * doubt).exp() * torch.randn(20_000, 2).norm(dim=1)
    found = fit(error, doubt=doubt)
    confidence = compute_confidence(found.visibility, found.sigma)
    for part in (doubt < 0.3, doubt > 0.7):
        assert (error < 2 * found.sigma)[part].float().mean() == pytest.approx(0.9, abs=0.05)
        assert abs(confidence[part].mean() - (error[part] < 6).float().mean()) < 0.05


def test_only_texture_removes_a_guess_although_another_feature_tells_when_it_is_right():
    torch.manual_seed(0)
    is_textured, is_lucky = torch.rand(2, 20_000) < 0.5
    error = torch.where(is_textured | is_lucky, 1.0, 40.0)
    guess = torch.full_like(error, 20)
    found = fit(error, guess_sigma=guess, texture=4.0 * is_textured, clip=1.0 * is_lucky)
    assert found.total_sigma[is_textured].max() < 2 and found.total_sigma[~is_textured].min() >= 20


def test_sigma_grows_with_the_distance_from_an_answer_where_that_is_often_right():
    torch.manual_seed(0)
    is_thin = torch.rand(20_000) < 0.5
    distance = 3 * 40 ** torch.rand(20_000)
    error = torch.where(is_thin & (torch.rand(20_000) < 0.3), distance, 1.0)
    found = fit(error, part_distance=distance.log(), ridge=1.0 * is_thin)
    near, far = (found.total_sigma[is_thin & part] for part in (distance < 10, distance > 60))
    assert far.median() > 2 * near.median()
    assert found.total_sigma[~is_thin].max() < 1


@pytest.mark.slow
def test_examples_are_cached_and_have_the_features_of_the_shipped_model(tmp_path, monkeypatch):
    monkeypatch.setattr(clips, "read_photographs", lambda: PHOTOGRAPHS)
    recipe = clips.Recipe("limbs", 4, 6, (64, 80))
    path = prepare_examples(recipe, tmp_path)
    names, examples = read_examples(path)
    assert names == ErrorModel.load(WEIGHTS_PATH).names
    assert examples.features.isfinite().all() and examples.error.median() < 4
    assert len(open_video(path.parent / "clip.mp4")) == 6

    checkpoint = path.parent / "run" / "checkpoint.safetensors"
    modified = checkpoint.stat().st_mtime_ns
    path.unlink()
    assert prepare_examples(recipe, tmp_path).exists()
    assert checkpoint.stat().st_mtime_ns == modified
