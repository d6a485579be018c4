"""A point on an object passes from the cutout of one span to that of the next."""

import numpy as np
import pytest

from omni.correspondences.cutouts import CutoutStep, ObjectTracker
from omni.correspondences.interface import FrameQueries, Selection
from omni.correspondences.sources import CUTOUT
from omni.geometry.cutout import Cutout

T, SIZE = 13, (32, 64)


def make_tracks(queries, count, speed, confidence):
    elapsed = np.arange(count) - queries.frames[:, None]
    tracks = Selection.lost(np.float32(queries.xy[:, None] + elapsed[..., None] * (speed, 0)))
    tracks.confidence[:] = tracks.visibility[:] = np.where(elapsed, confidence, 1)
    tracks.sigma[:] = np.where(elapsed, 1, 1e-3)
    return tracks


def track(start, *parts):
    """Track a point that moves by 3 px per frame, which only the cutouts (label, frames) see."""
    labels = np.zeros((T, *SIZE), np.uint8)
    for t in range(T):
        labels[t, 12:20, 8 + 3 * t : 13 + 3 * t] = 1

    def make_tracker(label, frames):
        count = len(frames)
        cutout = Cutout(label, np.array(frames), np.zeros((count, 2)), np.ones(count))
        return ObjectTracker(cutout, labels, SIZE, lambda own: make_tracks(own, count, 3, 0.9))

    queries = FrameQueries(np.array([start]), np.float32([[10.5 + 3 * start, 16]]))
    tracks = make_tracks(queries, T, 0, 0.2)
    CutoutStep([make_tracker(*part) for part in parts]).refine(queries, tracks)
    return tracks


@pytest.mark.parametrize("start", [0, 4, 6, 12])
def test_a_track_runs_through_the_cutouts_of_all_spans(start):
    tracks = track(start, (1, range(5)), (1, range(4, 9)), (1, range(8, T)))
    np.testing.assert_allclose(tracks.xy[0, :, 0], 10.5 + 3 * np.arange(T), atol=1e-4)
    if start == 0:  # each handover passes on its doubt
        np.testing.assert_allclose(tracks.confidence[0, [4, 8, 12]], [0.9, 0.81, 0.729], 1e-5)
        np.testing.assert_allclose(tracks.sigma[0, [4, 8, 12]] ** 2, [1, 2, 3], 1e-5)


@pytest.mark.parametrize("other", [(2, range(4, T)), (1, range(5, T))], ids=["label", "gap"])
def test_it_ends_at_any_other_cutout(other):
    tracks = track(0, (1, range(5)), other)
    assert (tracks.source[0, 1:5] == CUTOUT).all() and (tracks.source[0, 5:] != CUTOUT).all()
