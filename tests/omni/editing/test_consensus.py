"""Exact anchors of known motions, on two frames between which no flow leads."""

from copy import copy
from types import SimpleNamespace

import numpy as np
import pytest

from omni.editing.consensus import MotionConsensus
from omni.geometry.coords import length, pixel_centers
from omni.tracking.anchors import Anchors
from omni.tracking.selection.network import Selection
from omni.tracking.selection.nodes import make_node_grid

SIZE, MIDDLE = (96, 128), np.float32([64, 48])
NODES, PIXELS = make_node_grid(SIZE)[0].reshape(-1, 2), pixel_centers(SIZE).reshape(-1, 2)
GREY = np.full((2, *SIZE, 3), 128, np.uint8)


@pytest.fixture
def corrected(plate_run):
    """Where pixels of frame 1 are in frame 0, whose nodes have `moved`; the field knows nothing."""

    def correct(moved, frames=GREY, confidence=1.0):
        flow_graph = copy(plate_run.predictor.flow_graph)
        flow_graph.gaps = []
        predictor = SimpleNamespace(size=SIZE, frames=frames, flow_graph=flow_graph)
        xy = np.stack([NODES, moved], 1, dtype=np.float32)
        sure = np.ones(xy.shape[:2], np.float32)
        sure[:, 1] = confidence
        anchors = Anchors(0, Selection(xy, sure, sure, sure, np.zeros(xy.shape, np.uint8)))
        return MotionConsensus(predictor, anchors, 1, 0).correct(
            PIXELS, PIXELS + 500, np.full(len(PIXELS), 0.5)
        )

    return correct


@pytest.mark.parametrize("angle, zoom", [(1.0, 1.0), (0.0, 4.0), (0.5, 2.0)])
def test_what_turns_or_comes_closer_is_followed_without_holes(corrected, angle, zoom):
    matrix = zoom * np.array([[np.cos(angle), np.sin(angle)], [-np.sin(angle), np.cos(angle)]])
    there, odds = corrected((NODES - MIDDLE) @ matrix + MIDDLE)
    inner = length(PIXELS - MIDDLE) < 40
    assert length((PIXELS - MIDDLE) @ np.linalg.inv(matrix) + MIDDLE - there)[inner].max() < 0.2
    assert odds[inner].min() > 1


def test_where_no_track_of_the_source_arrives_it_shows_nothing(corrected):
    _, odds = corrected(NODES + np.sign(NODES - MIDDLE) * (8, 0))
    away = np.abs(PIXELS - MIDDLE)[:, 0]
    assert odds[away < 6].max() < -1 and odds[away > 9].min() > 0


def test_a_thin_bar_keeps_its_motion_among_more_tracks_of_the_wall(corrected):
    frames = GREY.copy()
    frames[0, :, 30:32] = frames[1, :, 60:62] = 250
    on_bar = np.abs(NODES[:, :1] - 31) < 1
    there, _ = corrected(NODES + on_bar * (30, 0), frames)
    motion = (there - PIXELS).reshape(*SIZE, 2)[..., 0]
    assert np.abs(motion[:, 60:62] + 30).max() < 0.5


@pytest.mark.parametrize("count", [0, 1, 5])
def test_the_field_answers_where_tracks_are_lost(corrected, count):
    there, odds = corrected(NODES, confidence=np.arange(len(NODES)) < count)
    assert np.isfinite(there).all() and np.isfinite(odds).all()
    np.testing.assert_allclose(there[-1], PIXELS[-1] + 500)
