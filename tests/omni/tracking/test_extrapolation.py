"""The uncertainty of points that no texture surrounds."""

import numpy as np
import pytest
import torch
from footage import pan

import omni
from omni.correspondences.scene.analysis import SceneAnalysis
from omni.geometry.coords import pixel_centers
from omni.tracking.extrapolation import TextureSupport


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
    scene = SceneAnalysis(write_store(tmp_path, add_noise(frames, 1), [*flows], flows))
    points = torch.from_numpy(xy.reshape(-1, 2))
    extrapolation = TextureSupport(scene).measure(np.zeros(len(points), int), points)
    assert extrapolation.hull_distance.max() == 0


def test_a_line_is_as_plain_as_the_area_around_it_but_a_texture_is_not(write_store, tmp_path):
    frames = np.full((2, 96, 128, 3), 120.0)
    frames[:, :24] = pan(1)[0, :24, :, None]
    frames[:, 70:72] = 230
    flows = dict.fromkeys([(0, 1), (1, 0)], np.zeros((96, 128, 2), np.float32))
    scene = SceneAnalysis(write_store(tmp_path, add_noise(frames, 0.7), [*flows], flows))
    points = np.zeros(3, int), torch.tensor([(60.0, 10), (60, 55), (60, 71)])
    assert TextureSupport(scene).measure(*points).is_plain.tolist() == [False, True, True]
    assert not TextureSupport(scene, is_enabled=False).measure(*points).plainness.any()


def test_a_flat_region_may_have_turned_only_if_it_is_round(write_store, tmp_path):
    y, x = np.indices((96, 192)) + 0.5
    frames = np.full((2, 96, 192, 3), 220.0)
    frames[:, np.hypot((x - 48) / 24, (y - 48) / 14) < 1] = 120
    frames[:, 34:62, 120:168] = 120
    flows = dict.fromkeys([(0, 1), (1, 0)], np.zeros((96, 192, 2), np.float32))
    scene = SceneAnalysis(write_store(tmp_path, add_noise(frames, 0.7), [*flows], flows))
    points = torch.tensor([(48.0, 48), (68, 48), (164, 48)])
    center, rim, on_rectangle = TextureSupport(scene).measure(np.zeros(3, int), points).spin_sigma
    assert center < 0.5 and rim > 4 and on_rectangle == 0


@pytest.fixture
def rate(write_store, tmp_path):
    """Return a function that rates points (N, 2) of a still image (h, w, 3)."""

    def rate(image, points):
        flows = dict.fromkeys([(0, 1), (1, 0)], np.zeros((*image.shape[:2], 2), np.float32))
        store = write_store(tmp_path, add_noise(np.stack([image] * 2), 0.7), [*flows], flows)
        frames = np.zeros(len(points), int)
        return TextureSupport(SceneAnalysis(store)).measure(frames, torch.tensor(points))

    return rate


def test_a_flat_region_is_a_shadow_only_if_it_is_a_darker_shade_of_its_surroundings(rate):
    image = np.full((96, 256, 3), (220.0, 200, 180))
    for k, light in enumerate([0.5, (0.9, 0.4, 0.4), 0.1, 1.15]):
        image[34:62, 16 + 60 * k : 56 + 60 * k] *= light
    found = rate(image, [(36.0 + 60 * k, 48) for k in range(4)])
    assert found.shows_shadows.tolist() == [True, False, False, False]


@pytest.mark.parametrize(("corners", "expected"), [([20], 1), ([10, 70, 130, 190], 0.25)])
def test_a_backdrop_is_isolated_only_around_a_single_island(rate, corners, expected):
    image = np.full((96, 240, 3), (60.0, 180, 70))
    for x in corners:
        image[32:64, x : x + 32] = pan(1)[0, :32, :32, None]
    backdrop, island = rate(image, [(120.0, 10), (corners[0] + 16, 48)]).isolation
    assert backdrop == pytest.approx(expected, abs=0.05) and island == 0
