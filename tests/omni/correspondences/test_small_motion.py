"""Small motion keeps its size without refinement, and a tap of one frame is at least doubted."""

import cv2
import numpy as np
import pytest
from footage import SIZE, pan

from omni.geometry.coords import grid_queries, length, pixel_centers
from omni.pipeline.optimize import optimize, track

SETTINGS = "tracking.refinement=false objects.provider=none descriptors.provider=none".split()


@pytest.mark.parametrize("shifts", [0.06 * np.arange(6), 0.3 * np.sin(np.arange(6))])
def test_creep_and_vibration_are_tracked_and_the_ground_rests(shifts, tmp_path):
    pixels, ground = pixel_centers(SIZE), pan(1)[0]
    on_disk = length(pixels - (60, 48))[..., None] < 24
    maps = (np.float32(pixels - 0.5 - on_disk * (shift, 0)) for shift in shifts)
    frames = np.stack([cv2.remap(ground, xy, None, cv2.INTER_LANCZOS4) for xy in maps])
    frames += np.random.default_rng(0).normal(0, 1, frames.shape)
    queries, settings = grid_queries(SIZE, 0, 6), [*SETTINGS, "data.resolution=96"]
    run = track(
        np.uint8(frames.clip(0, 255)), tmp_path, config="cpu", overrides=settings, queries=queries
    )
    motion = np.load(run.paths.unfitted_tracks)["tracks"] - queries[:, None, :0:-1]
    distance = length(queries[:, :0:-1] - (60, 48))
    assert motion[distance < 16, :, 0] @ shifts / (shifts @ shifts) == pytest.approx(1, abs=0.25)
    assert length(motion[distance > 36]).mean() < 0.01


def test_a_tap_in_one_frame_is_followed_or_uncertain(tmp_path):
    ground = pan(1)[0]
    frames = np.stack([ground] * 23)
    for t, frame in enumerate(frames):
        left = 30 + 10 * (t == 9)
        frame[28:68, left : left + 40] = ground[:40, :40].T
    queries = grid_queries(SIZE, 0, 4)
    settings = [*SETTINGS, "data.resolution=128", "sampling.num_tracks=800"]
    video = np.uint8(frames.clip(0, 255))
    run = optimize(video, tmp_path, config="cpu", overrides=settings, previews=False)
    tracks = run.tracks(queries)
    motion = tracks.tracks[:, 9] - queries[:, :0:-1]
    distance = np.abs(queries[:, :0:-1] - (50, 48)).max(1)
    is_wrong = length(motion - (10, 0)) > np.maximum(2.5, 4 * tracks.sigma[:, 9])
    assert (tracks.visible[:, 9] & is_wrong)[distance < 13].mean() < 0.1
    assert np.quantile(length(motion[distance > 33]), 0.99) < 0.5
