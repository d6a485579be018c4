"""Test that `optimize` tracks its grid with optical flow only once."""

import logging

import numpy as np

import omni
from omni.evaluation.synthetic.clip import make_clip
from omni.io.tracks.api import Tracks
from omni.tracking.predictor import TrackPredictor


def test_grid_is_tracked_once_and_announced_before_the_previews(tmp_path, monkeypatch, caplog):
    track, batches, announced = TrackPredictor._track_with_flow, [], []

    def record(self, points, progress):
        batches.append(points.xy)
        return track(self, points, progress)

    monkeypatch.setattr(TrackPredictor, "_track_with_flow", record)
    monkeypatch.setattr(
        "omni.pipeline.stages.visualize", lambda *_, **__: announced.append(caplog.text)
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
