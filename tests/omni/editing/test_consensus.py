"""Motion consensus from exact anchor tracks, between two frames without stored flow."""

from copy import copy
from types import SimpleNamespace

import numpy as np
import pytest

from omni.editing.consensus import Anchors, MotionConsensus
from omni.geometry.coords import length, pixel_centers
from omni.tracking.selection.network import Selection
from omni.tracking.selection.nodes import make_node_grid

SIZE = (96, 128)
CENTER = np.float32([64, 48])
NODES = make_node_grid(SIZE)[0].reshape(-1, 2)
PIXELS = pixel_centers(SIZE).reshape(-1, 2)
GRAY = np.full((2, *SIZE, 3), 128, np.uint8)


@pytest.fixture
def run_consensus(plate_run):
    """Return a function that maps frame 1 to frame 0, starting from a wrong initial estimate."""

    def correct(moved, frames=GRAY, confidence=1.0):
        flow_graph = copy(plate_run.predictor.flow_graph)
        flow_graph.gaps = []
        predictor = SimpleNamespace(size=SIZE, frames=frames, flow_graph=flow_graph)
        xy = np.stack([NODES, moved], 1, dtype=np.float32)
        scores = np.ones(xy.shape[:2], np.float32)
        scores[:, 1] = confidence
        anchors = Anchors(0, Selection(xy, scores, scores, scores, np.zeros(xy.shape, np.uint8)))
        return MotionConsensus(predictor, anchors, 1, 0).correct(
            PIXELS, PIXELS + 500, np.full(len(PIXELS), 0.5)
        )

    return correct


@pytest.mark.parametrize("angle, zoom", [(1.0, 1.0), (0.0, 4.0), (0.5, 2.0)])
def test_rotation_and_zoom_are_tracked_without_holes(run_consensus, angle, zoom):
    matrix = zoom * np.array([[np.cos(angle), np.sin(angle)], [-np.sin(angle), np.cos(angle)]])
    source_xy, logits = run_consensus((NODES - CENTER) @ matrix + CENTER)
    inner = length(PIXELS - CENTER) < 40
    assert length((PIXELS - CENTER) @ np.linalg.inv(matrix) + CENTER - source_xy)[inner].max() < 0.2
    assert logits[inner].min() > 1


def test_pixels_that_no_source_track_reaches_are_occluded(run_consensus):
    _, logits = run_consensus(NODES + np.sign(NODES - CENTER) * (8, 0))
    distance = np.abs(PIXELS - CENTER)[:, 0]
    assert logits[distance < 6].max() < -1 and logits[distance > 9].min() > 0


def test_thin_object_keeps_its_motion_among_background_tracks(run_consensus):
    frames = GRAY.copy()
    frames[0, :, 30:32] = frames[1, :, 60:62] = 250
    on_bar = np.abs(NODES[:, :1] - 31) < 1
    source_xy, _ = run_consensus(NODES + on_bar * (30, 0), frames)
    motion = (source_xy - PIXELS).reshape(*SIZE, 2)[..., 0]
    assert np.abs(motion[:, 60:62] + 30).max() < 0.5


@pytest.mark.parametrize("count", [0, 1, 5])
def test_initial_estimate_is_used_where_tracks_are_lost(run_consensus, count):
    source_xy, logits = run_consensus(NODES, confidence=np.arange(len(NODES)) < count)
    assert np.isfinite(source_xy).all() and np.isfinite(logits).all()
    np.testing.assert_allclose(source_xy[-1], PIXELS[-1] + 500)
