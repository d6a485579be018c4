"""Without a field, neighboring long tracks show how a surface turns and grows."""

import numpy as np
import torch
from fits import make_predictor

from omni.config import Config, SamplingConfig
from omni.correspondences.long_tracks import LongTracks
from omni.geometry.coords import length, pixel_centers
from omni.tracking.trackers.local_motion import estimate_jacobians


def turn(t):
    cos, sin = np.cos(0.2 * t), np.sin(0.2 * t)
    return 1.02**t * np.array([[cos, -sin], [sin, cos]])


def test_a_turning_disk_and_the_ground_beside_it_have_their_own_jacobians():
    offsets, maps = pixel_centers((128, 128), 6).reshape(-1, 2) - 64, [*map(turn, range(16))]
    on_disk, starts = length(offsets) < 40, np.arange(len(offsets)) % 16
    maps = np.where(on_disk[:, None, None, None], maps, np.eye(2))
    xy = torch.tensor(128 + np.einsum("ntij,nj->nti", maps, offsets)).float()
    confidence, rows = 0.9 + 0.1 * torch.eye(16)[starts], torch.arange(len(xy))
    zero = 0 * confidence
    tracks = LongTracks(xy, zero + 0.1, confidence, zero.byte(), zero, confidence, rows)
    found = estimate_jacobians(tracks, (256, 256)).movedim(0, -1).reshape(maps.shape)
    np.testing.assert_allclose(found, maps @ np.linalg.inv(maps[rows, starts, None]), atol=0.1)


def test_tracks_that_are_closer_than_their_errors_show_the_turn_of_a_small_object():
    rng = np.random.default_rng(0)
    offsets = rng.uniform(-16, 16, (1500, 2))
    maps = np.array([*map(turn, range(6))])
    drift = rng.normal(0, 0.4, (len(offsets), len(maps), 2)).cumsum(1)
    xy = torch.tensor(128 + np.einsum("tij,nj->nti", maps, offsets) + drift).float()
    zero = 0 * xy[..., 0]
    confidence = zero + 0.9
    confidence[:, 0] = 1
    tracks = LongTracks(
        xy, zero + 0.1, confidence, zero.byte(), zero, confidence, torch.arange(len(xy))
    )

    cos, _, sin, _ = estimate_jacobians(tracks, (256, 256))[..., 5]

    assert (sin.atan2(cos) - 1).abs().median() < 0.15


def test_queries_between_few_long_tracks_turn_with_them(write_store, scene, tmp_path):
    class Turntable(type(scene)):
        def background_pose(self, t):
            return turn(t), 32 - turn(t) @ (32, 32)

        square_pose = background_pose

    scene, times = Turntable(size=(64, 64)), range(6)
    flows = {(i, j): scene.flow(i, j) for i in times for j in times if abs(i - j) == 1}
    store = write_store(tmp_path, np.stack([*map(scene.frame, times)]), [*flows], flows)
    config = Config(sampling=SamplingConfig(num_tracks=60, tracker="chains"))
    xy = 16 + pixel_centers((32, 32), 6).reshape(-1, 2)
    tracks = make_predictor(store, config=config).tracks(store.region.make_queries(0, xy))
    assert length(tracks.tracks[:, 5] / 2 - scene.track(xy, 0, 5)).max() < 0.3
