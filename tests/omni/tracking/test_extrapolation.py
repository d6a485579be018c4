"""The uncertainty of points that no texture surrounds."""

import numpy as np
import pytest
from footage import pan

import omni
from omni.correspondences.scene.analysis import SceneAnalysis
from omni.geometry.coords import pixel_centers
from omni.tracking.extrapolation import TextureHulls


def add_noise(frames, sigma):
    noise = np.random.default_rng(0).normal(0, sigma, frames.shape)
    return np.rint(frames + noise).clip(0, 255).astype(np.uint8)


@pytest.mark.parametrize(("noise", "bars"), [(1, 0), (4, 0), (1, 8)])
def test_a_plain_backdrop_is_right_or_unsure_and_its_object_is_sure(tmp_path, noise, bars):
    frames = np.full((4, 96, 128, 3), (60.0, 180, 70))
    for t, frame in enumerate(frames):
        frame[32:64, 20 + 4 * t : 52 + 4 * t] = pan(1)[0, :32, :32, None]
    frames = add_noise(frames, noise)
    frames[:, :bars] = frames[:, 96 - bars :] = 0
    queries = [(0, 48, 36), (0, 12, 40), (0, 48, 100), (0, 85, 80)]
    run = omni.track(
        frames,
        tmp_path,
        config="draft",
        overrides=["data.resolution=0"],
        queries=queries,
        previews=False,
    )
    tracks = omni.Tracks.load(run.paths.unfitted_tracks)
    moved, sigma = tracks.tracks[:, -1] - tracks.tracks[:, 0], tracks.sigma[:, -1]
    assert moved[0] == pytest.approx((12, 0), abs=0.3) and sigma[0] < 0.5
    assert (np.linalg.norm(moved[1:], axis=1) < 3 * sigma[1:]).all()


@pytest.mark.parametrize("contrast", [1, 0.3])
def test_neither_texture_nor_a_plain_object_on_it_is_extrapolated(write_store, tmp_path, contrast):
    frames = contrast * pan(2)[..., None].repeat(3, -1)
    frames[0, 20:70, 30:100] = 200
    xy = pixel_centers(frames.shape[1:3])
    flows = dict.fromkeys([(0, 1), (1, 0)], 0 * xy)
    hulls = TextureHulls(
        SceneAnalysis(write_store(tmp_path, add_noise(frames, 1), [*flows], flows))
    )
    assert hulls.measure_distance(np.zeros(xy.size // 2, int), xy.reshape(-1, 2)).max() == 0
