"""Videos with cuts get a separate grid of tracks in each shot."""

import numpy as np
from footage import pan

from omni.io.tracks.api import Tracks
from omni.io.video.writing import write_video
from omni.pipeline.optimize import track
from omni.tracking.grid import MIN_SHOT_FRAMES

SETTINGS = "data.resolution=0 threads=1 flow.workers=1 flow.max_gap=1 output.grid=8"


def test_each_long_shot_gets_its_own_grid(tmp_path):
    counts = MIN_SHOT_FRAMES, MIN_SHOT_FRAMES + 2
    shots = [pan(counts[0], 1, 0)[:, :48, :64] / 2, pan(counts[1], 0, 1)[:, -48:, -64:]]
    frames = np.concatenate(shots).astype(np.uint8)[..., None].repeat(3, -1)
    write_video(tmp_path / "clip.mp4", frames, 24.0, 10)
    settings = SETTINGS.split()
    path = track(
        tmp_path / "clip.mp4", tmp_path / "run", config="draft", overrides=settings, previews=False
    ).paths.unfitted_tracks
    tracks = Tracks.load(path)
    first, other = np.unique(tracks.query_points[:, 0]).astype(int)
    assert first == 0 and other == counts[0] + counts[1] // 2
    assert 0.7 < len(tracks.tracks) / (48 * 64 / 8**2) < 1.5
    in_first_shot = tracks.query_points[:, 0] == first
    assert (
        tracks.visible[in_first_shot, 1].mean() > 0.5
        and not tracks.visible[~in_first_shot, 1].any()
    )
    assert tracks.visible[~in_first_shot, other - 1].mean() > 0.5
    assert not tracks.visible[in_first_shot, other].any()
