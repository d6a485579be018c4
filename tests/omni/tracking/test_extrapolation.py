"""The uncertainty of points that no texture surrounds."""

import numpy as np
import pytest
import torch
from footage import pan
from plain_table import render_table

import omni
from omni.correspondences.scene.analysis import SceneAnalysis
from omni.geometry.coords import pixel_centers
from omni.tracking.extrapolation import TextureSupport
from omni.tracking.interface import TrackEstimate
from omni.tracking.visibility.rules import Origins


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


def test_sigma_covers_motion_in_a_plain_area_but_neither_rest_nor_texture(write_store, tmp_path):
    frames = render_table().frames[:2]
    flows = dict.fromkeys([(0, 1), (1, 0)], np.zeros((*frames.shape[1:3], 2), np.float32))
    scene = SceneAnalysis(write_store(tmp_path, frames, [*flows], flows))
    support = TextureSupport(scene)
    cases = [  # y, displacement, sigma, whether its patch is aligned, expected sigma
        (60.0, 8, 0.1, False, 4),
        (60, 0, 0.1, False, 0.1),  # at rest
        (6, 8, 0.1, False, 0.1),  # on texture
        (60, 8, 0.1, True, 0.1),  # on a mark
        (60, 8, 1.0, True, 4),  # on the edge of a shadow
    ]
    y, shift, sigma, is_aligned, expected = map(torch.tensor, zip(*cases, strict=True))
    xy = torch.column_stack([torch.full_like(y, 60), y])
    moved = torch.column_stack([60 + shift, y])
    tracks = TrackEstimate.from_positions(moved[:, None], torch.ones(5, 1), sigma[:, None])
    extrapolation = support.measure(np.zeros(5, int), xy)
    ambiguity = support.measure_ambiguity(
        Origins(torch.zeros(5), xy), extrapolation, np.array([1]), tracks, is_aligned[:, None]
    )
    assert ambiguity[:, 0].maximum(sigma).tolist() == pytest.approx(expected.tolist(), abs=0.01)
    assert not TextureSupport(scene, is_enabled=False).measure(np.zeros(5, int), xy).plainness.any()
