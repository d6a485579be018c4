"""The `tracking` settings: their effect on tracks and on cached results."""

import shutil

import numpy as np
import pytest
from footage import pan
from PIL import Image

import omni
from omni.config import Config, TrackingConfig
from omni.correspondences.interface import CAMERA, FrameQueries
from omni.correspondences.scene.analysis import SceneAnalysis
from omni.correspondences.selection.selector import generate_candidates
from omni.correspondences.tracker import FlowTracker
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
    """Copy the shared store without its cached reconstructions."""
    ignore = shutil.ignore_patterns("structure-*")
    return Store.open(shutil.copytree(small_store.run, tmp_path / "run", ignore=ignore))


@pytest.mark.parametrize("name", ["confidence", "visibility"])
def test_thresholds_change_flags_but_not_positions(small_store, name):
    strict = {"confidence_threshold": 1.0, "visibility_threshold": 1.0}
    invisible = track_grid(small_store, **strict)
    visible = track_grid(small_store, **strict | {f"{name}_threshold": 0.0})
    assert not invisible.visible[:, 1:].any()
    np.testing.assert_array_equal(visible.visible, visible.arrays[name] > 0)
    np.testing.assert_array_equal(visible.tracks, invisible.tracks)


def test_smoothing_reduces_acceleration(small_store):
    camera = SceneAnalysis(small_store).camera

    def measure_acceleration(smoothing):
        xy = small_store.region.to_processing(track_grid(small_store, smoothing=smoothing).tracks)
        return np.abs(np.diff(camera.stabilize(xy), 2, axis=1)).mean()

    assert measure_acceleration(100.0) < 0.5 * measure_acceleration(0.01)


def test_disabled_reconstruction_uses_global_affine_motion(store):
    analysis = FlowTracker(store, TrackingConfig(reconstruction=False)).scene
    ((candidates, _),) = generate_candidates(
        analysis, FrameQueries(np.array([0]), np.float32([[6, 18]]))
    )
    stabilized = analysis.camera.stabilize(np.array([[[6.0, 18.0]]])).repeat(6, axis=1)
    expected = analysis.camera.restore(stabilized, np.arange(6))[:, :, None]
    assert np.abs(candidates.xy[:, :, candidates.source == CAMERA] - expected).max() < 1e-3
    assert not list(store.folder.glob("structure-*"))
    track_grid(store)
    assert list(store.folder.glob("structure-*"))


def test_settings_change_the_tracks_but_not_the_fit(store):
    configs = Config(device="cpu"), Config(device="cpu", tracking=TrackingConfig(smoothing=100.0))
    before, after = (Run(store.run, config).dense(0, stride=8) for config in configs)
    assert np.abs(before.tracks - after.tracks).max() > 0.01
    assert FIT.key(store.keys, configs[0]) == FIT.key(store.keys, configs[1])


def test_settings_invalidate_cached_tracks(tmp_path):
    video = tmp_path / "frames"
    video.mkdir()
    for t, frame in enumerate(pan(3)):
        Image.fromarray(frame.astype(np.uint8)).save(video / f"{t}.png")

    def count_visible(*settings):
        omni.track(
            video, tmp_path / "run", config="draft", overrides=["data.resolution=0", *settings]
        )
        return Tracks.load(tmp_path / "run" / "chains.npz").visible[:, 1:].sum()

    assert count_visible() > 0
    assert count_visible("tracking.confidence_threshold=1", "tracking.visibility_threshold=1") == 0
