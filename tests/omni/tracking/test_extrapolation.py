"""The uncertainty of points that no texture surrounds."""

import numpy as np
import pytest
from footage import pan

import omni
from omni.geometry.coords import pixel_centers
from omni.tracking.extrapolation import TextureHulls


def add_noise(frames):
    noise = np.random.default_rng(0).normal(0, 1, frames.shape)
    return np.rint(frames + noise).clip(0, 255).astype(np.uint8)


def test_a_plain_backdrop_is_right_or_unsure_and_its_object_is_sure(tmp_path):
    frames = np.full((4, 96, 128, 3), (60.0, 180, 70))
    for t, frame in enumerate(frames):
        frame[32:64, 20 + 4 * t : 52 + 4 * t] = pan(1)[0, :32, :32, None]
    queries = [(0, 48, 36), (0, 10, 40), (0, 48, 100), (0, 85, 80)]
    run = omni.track(
        add_noise(frames), tmp_path, "draft", ["data.resolution=0"], queries=queries, previews=False
    )
    tracks = omni.Tracks.load(run.paths.chains)
    moved, sigma = tracks.tracks[:, -1] - tracks.tracks[:, 0], tracks.sigma[:, -1]
    assert moved[0] == pytest.approx((12, 0), abs=0.3) and sigma[0] < 0.5
    assert (np.linalg.norm(moved[1:], axis=1) < 3 * sigma[1:]).all()


@pytest.mark.parametrize("contrast", [1, 0.3])
def test_neither_texture_nor_a_plain_object_on_it_is_extrapolated(contrast):
    frames = contrast * pan(1)[..., None].repeat(3, -1)
    frames[0, 20:70, 30:100] = 200
    xy = pixel_centers(frames.shape[1:3]).reshape(-1, 2)
    assert not TextureHulls(add_noise(frames)).measure_distance(np.zeros(len(xy), int), xy).any()
