"""Test that `optimize` tracks its grid with optical flow only once."""

import logging

import numpy as np

import omni
from omni.correspondences.tracker import FlowTracker
from omni.io.tracks.api import Tracks
from omni.pipeline.outputs.long_track_cover import cover_with_long_tracks
from scripts.synthetic.clip import make_clip


def test_grid_is_tracked_once_and_announced_before_the_previews(tmp_path, monkeypatch, caplog):
    track, batches, announced = FlowTracker.track, [], []

    def record(self, points, progress):
        batches.append(points.xy)
        return track(self, points, progress)

    monkeypatch.setattr(FlowTracker, "track", record)
    monkeypatch.setattr(
        "omni.pipeline.stages.tracks.visualize", lambda *_, **__: announced.append(caplog.text)
    )
    caplog.set_level(logging.INFO, "omni")
    settings = ["data.resolution=0", "objects.provider=none", "output.grid=8"]
    settings += ["optim.warm_start_steps=3", "optim.steps=3"]
    run = omni.optimize(make_clip("demo", 5, (48, 64)).video, tmp_path / "run", "cpu", settings)
    grid = run.queries()
    assert sum(np.array_equal(xy, grid[:, :0:-1]) for xy in batches) == 1
    assert str(run.paths.tracks) in announced[0]
    for path, view in (run.paths.tracks, run), (run.paths.chains, run.without_fit()):
        np.testing.assert_equal(Tracks.load(path).arrays, view.tracks(grid).arrays)
    covered = cover_with_long_tracks(run, 16, run.tracks(grid[:1]))
    for t in (0, 4):
        cells = covered.tracks[covered.visible[:, t], t] // 16
        assert len(np.unique(cells, axis=0)) >= 12, "every cell of 3 x 4 shows a track"
