"""The gate between the tracks of the layered volume and those from optical flow."""

from copy import deepcopy

import numpy as np
import pytest

from omni.config import TrackingConfig
from omni.field.windows import FieldWindows
from omni.tracking.layer_gate import fuse_layer_tracks
from omni.tracking.layer_predictor import LayerPredictor
from omni.tracking.selection.candidates import LAYER
from omni.tracking.selection.network import Selection

POINTS = np.array([[4.5, 19.5], [10.5, 21.5], [22.5, 10.5]], np.float32)
"""Two points of frame 0 on the background, and one on the square."""


@pytest.fixture
def layers(fitted, small_store):
    field = deepcopy(fitted.trainer.field).eval()
    return LayerPredictor(small_store, FieldWindows.single(field), 64)


@pytest.fixture
def truth(scene):
    return np.stack([scene.track(POINTS, 0, t) for t in range(scene.num_frames)], 1)


def predict(layers):
    return layers.predict(layers.region.make_queries(0, POINTS), np.arange(layers.num_frames))


def fuse(layers, xy, confidence, sigma):
    """Fuse the volume with tracks from flow that have the given positions and quality."""
    quality = (np.full(xy.shape[:2], v, np.float32) for v in (confidence, confidence, sigma))
    flow = Selection(xy.astype(np.float32), *quality, np.zeros(xy.shape, np.uint8))
    fuse_layer_tracks(flow, predict(layers), np.zeros(len(xy), int), layers)
    return flow


def test_a_well_rendered_track_replaces_lost_flow(layers, truth):
    fused = fuse(layers, truth + 6, confidence=0.1, sigma=5)
    assert (fused.source[..., 0] == LAYER).all()
    np.testing.assert_allclose(fused.xy, truth, atol=0.7)
    assert fused.is_visible(TrackingConfig()).mean() > 0.8 and np.median(fused.sigma) < 1.5


def test_a_badly_rendered_track_is_never_used(layers, truth):
    layers.get_field(0).volume.color.data.zero_()
    fused = fuse(layers, truth + 6, confidence=0.1, sigma=5)
    assert not fused.source.any()
    np.testing.assert_allclose(fused.xy, truth + 6, atol=1e-5)


def test_precise_flow_keeps_its_subpixel_accuracy(layers, truth):
    layers.get_field(0).bijection.homographies[1:, :, 0, 2] += 0.3
    np.testing.assert_allclose(fuse(layers, truth, confidence=1, sigma=0.05).xy, truth, atol=0.02)


def test_the_rendering_error_is_relative_to_the_contrast(layers, small_store):
    layers.get_field(0).volume.color.data *= 0.9
    bright = predict(layers).error
    layers.get_field(0).volume.color.data /= 4
    dark = LayerPredictor(small_store, layers.windows, 64)
    dark.frames = np.rint(small_store.frames / 4).astype(np.uint8)
    np.testing.assert_allclose(predict(dark).error, bright, rtol=0.1)
