"""The tracks that `optimize` writes."""

import logging

import numpy as np
from scipy.spatial.distance import cdist, pdist

import omni
from omni.io.tracks.api import Tracks
from omni.pipeline.outputs import previews
from omni.pipeline.outputs.covering import cover_with_long_tracks
from scripts.synthetic.clip import make_clip


def test_tracks_are_announced_before_the_previews(tmp_path, monkeypatch, caplog):
    announced = []
    write = previews.write_overlay
    monkeypatch.setattr(
        previews, "write_overlay", lambda *a: announced.append(caplog.text) or write(*a)
    )
    caplog.set_level(logging.INFO, "omni")
    settings = ["data.resolution=0", "objects.provider=none", "output.grid=8"]
    settings += ["optim.warm_start_steps=3", "optim.steps=3", "flow.max_gap=1"]
    settings += ["sampling.num_tracks=200", "threads=1"]
    run = omni.optimize(
        make_clip("demo", 5, (48, 64)).video, tmp_path / "run", config="cpu", overrides=settings
    )
    grid = run.queries()
    assert list(run.folder.glob("*.npz")) == [run.paths.tracks]
    assert str(run.paths.tracks) in announced[0]
    np.testing.assert_equal(Tracks.load(run.paths.tracks).arrays, run.tracks(grid).arrays)
    covered = cover_with_long_tracks(run, 16, run.tracks(grid[:1]))
    assert covered.visible[:, 0].sum() == 1, "the first frame shows only the grid"
    shown = covered.tracks[covered.visible[:, 4], 4]
    assert pdist(shown).min() > 16 / 2, "no clumps"
    assert cdist(grid[:, :0:-1], shown).min(1).max() < 20, "no gaps"
