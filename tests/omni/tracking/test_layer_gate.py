"""The gate between the tracks of the layered volume and those from optical flow."""

from copy import deepcopy

import numpy as np
import pytest

from omni.config import TrackingConfig
from omni.core.cutout import Cutout
from omni.field.windows import FieldWindows
from omni.tracking.flow_graph import FlowGraph
from omni.tracking.layer_gate import fuse_layer_tracks
from omni.tracking.layer_predictor import LayerPredictor
from omni.tracking.objects import ObjectTracker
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


def fuse(layers, xy, confidence, sigma, objects=()):
    """Fuse the volume with tracks from flow that have the given positions and quality."""
    quality = (np.full(xy.shape[:2], v, np.float32) for v in (confidence, confidence, sigma))
    flow = Selection(xy.astype(np.float32), *quality, np.zeros(xy.shape, np.uint8))
    fuse_layer_tracks(flow, predict(layers), np.zeros(len(xy), int), layers, objects)
    return flow


def make_object(store, path):
    """Create an object whose mask is a 3 x 3 square around each position of `path` (T, 2)."""
    count = store.num_frames
    labels = np.zeros((count, *store.size), np.uint8)
    for t, (x, y) in enumerate(path.astype(int)):
        labels[t, y - 1 : y + 2, x - 1 : x + 2] = 1
    cutout = Cutout(1, np.arange(count), np.zeros((count, 2)), np.ones(count))
    return ObjectTracker(cutout, labels, FlowGraph(store), select=None)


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


def test_the_volume_does_not_move_a_point_off_its_object(layers, truth, small_store):
    xy = truth.copy()
    xy[:, 1:, 1] -= 6
    fused = fuse(layers, xy, confidence=0.1, sigma=5, objects=[make_object(small_store, xy[2])])
    np.testing.assert_allclose(fused.xy[2, 1:], xy[2, 1:], atol=1e-5)
    np.testing.assert_allclose(fused.xy[:2], truth[:2], atol=0.7)


def test_agreeing_flow_keeps_its_confidence_on_an_object(layers, truth, small_store):
    fused = fuse(layers, truth, confidence=1, sigma=1, objects=[make_object(small_store, truth[2])])
    assert (fused.source[..., 0] == LAYER).all()
    assert fused.confidence[:2].min() < fused.confidence[2].min() == 1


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
