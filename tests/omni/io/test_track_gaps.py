"""Which positions omni believes, and what exports to compositing programs say about the others."""

from dataclasses import replace

import numpy as np
import pytest

from omni.geometry.timeline import Timeline
from omni.io.tracks.api import Tracks
from omni.io.tracks.gaps import find_believed


def make_tracks(count=1, has_gaps=True):
    """Return tracks that are uncertain in frame 2, hidden in 4 to 6, and out of the frame in 9."""
    xy = np.random.default_rng(0).uniform(10, 90, (count, 1, 2)).repeat(10, 1).astype(np.float32)
    xy[0] = 20, 30
    visibility, confidence, sigma = np.ones((3, count, 10), np.float32)
    if has_gaps:
        visibility[:, [4, 5, 6, 9]] = confidence[:, [4, 5, 6, 9]] = 0
        confidence[:, 2] = 0.4
        sigma[:, 1] = 3
        xy[:, 9] = -5
    queries = np.insert(xy[:, 0, ::-1], 0, 0, axis=1)
    timeline = Timeline.uniform(10, 24)
    return Tracks(
        xy, visibility > 0.5, visibility, confidence, sigma, queries, (100, 100), timeline
    )


def test_a_believed_position_is_visible_and_probably_right():
    tracks = make_tracks()
    assert np.flatnonzero(~find_believed(tracks)).tolist() == [2, 4, 5, 6, 9]
    assert np.flatnonzero(~find_believed(tracks, 0.4, 2)).tolist() == [1, 4, 5, 6, 9]
    np.testing.assert_array_equal(find_believed(replace(tracks, compact=True)), tracks.visible)


@pytest.mark.parametrize(
    ("format", "count", "expected"),
    [
        ("nuke", 1, "no keys in frames 5-7 (hidden or lost) and 10 (out of frame)"),
        ("nuke", 1, "doubtful keys in frame 3 (uncertain)"),
        ("equalizer", 1, "no keys in frames 5-7 "),
        ("blender", 1, "disabled markers in frames 5-7 "),
        ("aftereffects", 1, "no keys in frames 4-6 "),
        ("aftereffects", 4, "guessed keys in frames 4-6 "),
        ("cornerpin", 4, "guessed keys in frames 5-7 "),
    ],
)
def test_an_export_names_its_gaps_in_its_own_numbering(tmp_path, caplog, format, count, expected):
    make_tracks(count, has_gaps=False).save(tmp_path / "whole", format=format)
    assert not caplog.messages
    make_tracks(count).save(tmp_path / "gaps", format=format)
    (message,) = caplog.messages
    assert expected in message and "track_0 (0,30,20)" in message
    assert "--pin 0,30,20:5,Y,X" in message


def test_the_named_gaps_are_those_of_the_file(tmp_path, caplog):
    make_tracks().save(tmp_path / "t.txt", names=["hip"], first_frame=101, max_sigma=2)
    keys = np.loadtxt(tmp_path / "t.txt", skiprows=4)[:, 0]
    assert keys.tolist() == [101, 103, 104, 108, 109]
    expected = (
        "hip (0,30,20): no keys in frames 102 (uncertain) and 105-107 (hidden or lost) and 110"
    )
    assert expected in caplog.text


def test_a_grid_is_summarized_and_tables_are_silent(tmp_path, caplog):
    make_tracks(100).save(tmp_path / "t.csv")
    assert not caplog.messages
    make_tracks(100).save(tmp_path / "t.nk")
    assert "100 of 100 tracks" in caplog.text and "and 95 more" in caplog.text
