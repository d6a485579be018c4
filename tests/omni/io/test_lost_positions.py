"""Track files say which positions are lost, also those of the first release."""

from dataclasses import replace

import numpy as np
import pytest

from omni.geometry.timeline import Timeline
from omni.io.tracks.api import Tracks

LOST = [[False, True, False, False]]


@pytest.fixture
def tracks():
    """A point that is seen, lost, covered and out of view."""
    return Tracks(
        tracks=np.ones((1, 4, 2), np.float32),
        visible=np.array([[True, False, False, False]]),
        visibility=np.float32([[1, 0.5, 0.1, 0]]),
        confidence=np.float32([[1, 0, 0.1, 0]]),
        sigma=np.ones((1, 4), np.float32),
        query_points=np.float32([[0, 1, 1]]),
        size=(10, 10),
        timeline=Timeline.uniform(4, 24.0),
        lost=np.array(LOST),
    )


@pytest.mark.parametrize("compact", [False, True])
@pytest.mark.parametrize("compress", [False, True])
def test_lost_positions_are_stored(tracks, tmp_path, compact, compress):
    replace(tracks, compact=compact).save(tmp_path / "tracks.npz", compress=compress)
    loaded = Tracks.load(tmp_path / "tracks.npz")
    assert loaded.compact == compact and loaded.lost.tolist() == LOST


def test_a_confidence_of_zero_alone_is_no_loss(tracks, tmp_path):
    replace(tracks, lost=np.zeros((1, 4), bool)).save(tmp_path / "tracks.npz")
    assert not Tracks.load(tmp_path / "tracks.npz").lost.any()


@pytest.mark.parametrize(("compact", "expected"), [(False, LOST), (True, [[False] * 4])])
def test_a_file_without_the_array_reads_as_it_did(tracks, tmp_path, compact, expected):
    arrays = replace(tracks, compact=compact).to_arrays()
    del arrays["lost"]
    np.savez(tmp_path / "old.npz", **arrays)
    loaded = Tracks.load(tmp_path / "old.npz")
    assert loaded.compact == compact and loaded.lost.tolist() == expected
