"""The `tracking` settings: their effect on tracks and on cached results."""

import shutil

import numpy as np
import pytest
from footage import pan
from PIL import Image

import omni
from omni.config import Config, TrackingConfig
from omni.correspondences.scene.analysis import SceneAnalysis
from omni.geometry.coords import grid_queries
from omni.io.tracks.api import Tracks
from omni.pipeline.run import Run
from omni.storage.stage import FIT
from omni.storage.store import Store


def track_grid(store, **settings):
    run = Run(store.run, Config(device="cpu", tracking=TrackingConfig(**settings)))
    return run.tracks(grid_queries(store.video_size, 0, 8))


@pytest.fixture
def store(small_store, tmp_path):
    """Copy the shared store without its cached reconstructions and long tracks."""
    ignore = shutil.ignore_patterns("*structure*", "long_tracks")
    return Store.open(shutil.copytree(small_store.run, tmp_path / "run", ignore=ignore))


def test_smoothing_reduces_acceleration(store):
    camera = SceneAnalysis(store).camera

    def measure_acceleration(smoothing):
        xy = store.region.to_processing(track_grid(store, smoothing=smoothing).tracks)
        return np.abs(np.diff(camera.stabilize(xy), 2, axis=1)).mean()

    assert measure_acceleration(100.0) < 0.5 * measure_acceleration(0.01)


def test_the_reconstruction_can_be_switched_off(store):
    affine = track_grid(store, reconstruction=False)
    assert not list(store.folder.glob("*structure*"))
    assert np.median(np.abs(track_grid(store).tracks - affine.tracks)) < 0.2
    assert list(store.folder.glob("*structure*"))


def test_refinement_does_not_outdate_the_fit_but_smoothing_does(store):
    settings = TrackingConfig(), TrackingConfig(refinement=False), TrackingConfig(smoothing=9.0)
    default, unrefined, smooth = (FIT.key(store.keys, Config(tracking=s)) for s in settings)
    assert default == unrefined != smooth


def test_settings_invalidate_cached_tracks(tmp_path):
    video = tmp_path / "frames"
    video.mkdir()
    for t, frame in enumerate(pan(3)):
        Image.fromarray(frame.astype(np.uint8)).save(video / f"{t}.png")

    def track(*settings):
        omni.track(
            video, tmp_path / "run", config="draft", overrides=["data.resolution=0", *settings]
        )
        return Tracks.load(tmp_path / "run" / "chains.npz").sigma

    assert (track("tracking.refinement=true") != track("tracking.refinement=false")).any()
