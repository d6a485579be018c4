"""`omni.iter_tracks` yields the tracks of a long video while it is being processed."""

import numpy as np
import pytest
from long_clip import COUNT, QUERIES, SETTINGS, SPANS, make_frames

import omni
from omni.errors import OmniError
from omni.storage.lock import is_locked
from omni.storage.store import Store
from omni.tracking.steps import QuerySteps


def test_tracks_arrive_early_and_equal_those_of_the_finished_run(tmp_path, monkeypatch):
    np.save(tmp_path / "clip.npy", make_frames())
    folder = tmp_path / "run"
    options = {"config": "draft", "overrides": SETTINGS, "previews": False}
    parts = omni.iter_tracks(tmp_path / "clip.npy", QUERIES, folder, **options)
    first = next(parts)
    parts.close()
    assert not is_locked(folder) and not (folder / "chains.npz").exists()
    assert first.timeline.times.tolist() == [*SPANS[0]] and Store.open(folder).num_frames >= 25

    parts = list(omni.iter_tracks(tmp_path / "clip.npy", QUERIES, folder, **options))
    np.testing.assert_array_equal(parts[0].tracks, first.tracks)
    assert np.concatenate([part.timeline.times for part in parts]).tolist() == [*range(COUNT)]
    final = omni.Tracks.load(folder / "chains.npz")
    is_due = np.ones((3, COUNT), bool)
    is_due[2, :25] = False  # this query is in the third span
    assert (np.hstack([part.visible for part in parts]) == is_due).all()
    xy = np.hstack([part.tracks for part in parts])
    np.testing.assert_allclose(xy[is_due], final.tracks[is_due], atol=1e-3)

    handovers = []
    hand_over = QuerySteps.hand_over
    monkeypatch.setattr(
        QuerySteps, "hand_over", lambda *a: handovers.append(a[2:]) or hand_over(*a)
    )
    assert len(list(omni.iter_tracks(folder, QUERIES[:2]))) == len(SPANS)
    assert handovers == [(0, 1), (1, 2), (2, 3)]  # no span starts again from the queries


def test_errors_reach_the_loop(tmp_path):
    with pytest.raises(OmniError, match="missing.mp4"):
        next(omni.iter_tracks(tmp_path / "missing.mp4", QUERIES, tmp_path / "run"))
