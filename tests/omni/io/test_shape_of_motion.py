"""The folder of frame pairs for Shape of Motion."""

import tracemalloc
from dataclasses import replace

import numpy as np
import pytest

from omni.errors import OmniError
from omni.geometry.timeline import Timeline
from omni.io.tracks.api import Tracks

FORMAT = "shape_of_motion"
QUERIES = [[0, 6.5, 1.5], [1, 4, 8], [0, 2.5, 7.5], [0, 2.5, 3.5]]


def make_tracks(queries=QUERIES, names=("a.1.jpg", "a.2.jpg", "a.3.jpg")):
    """Create visible tracks that move by (2, 1) pixels per frame."""
    queries, shape = np.float32(queries), (len(queries), len(names))
    steps = np.arange(len(names)) - queries[:, :1]
    return Tracks.from_fields(
        tracks=np.float32(queries[:, None, :0:-1] + steps[..., None] * [2, 1]),
        visible=np.ones(shape, bool),
        sigma=np.ones(shape, np.float16),
        query_points=queries,
        size=(256, 300),
        timeline=Timeline.from_files(range(len(names)), names),
    )


def test_rows_start_at_integer_pixels_in_row_major_order(tmp_path, monkeypatch):
    monkeypatch.setattr("omni.io.tracks.shape_of_motion._POSITIONS_PER_CHUNK", 6)
    tracks = make_tracks()
    tracks.tracks[0, 0] -= 0.01  # would be truncated to another pixel
    tracks.save(tmp_path, format=FORMAT)
    xy = {path.stem: np.load(path)[:, :2].tolist() for path in tmp_path.glob("*.npy")}
    assert len(xy) == 9 and xy["a.3_a.1"] == []
    assert xy["a.1_a.1"] == [[3, 2], [7, 2], [1, 6]] and xy["a.1_a.3"] == [[7, 4], [11, 4], [5, 8]]
    assert xy["a.2_a.2"] == [[8, 4]] and xy["a.2_a.1"] == [[6, 3]]


def test_logits_give_back_the_flags_whatever_the_sigma(tmp_path):
    tracks = make_tracks([[0, 0.5, x + 0.5] for x in range(11)])
    tracks.sigma[:10, 1] = 2 * [0, 3, 6e4, np.inf, np.nan]
    tracks.visible[5:10, 1], tracks.tracks[10, 1] = False, np.nan
    tracks.save(tmp_path, format=FORMAT)
    values = np.load(tmp_path / "a.1_a.2.npy")
    assert values.dtype == np.float32 and np.isfinite(values).all()
    visibility, confidence = 1 / (1 + np.exp(values[:, 2:].T))
    assert (visibility * confidence > 0.5).tolist() == 5 * [True] + 6 * [False]
    assert ((1 - visibility) * confidence > 0.5).tolist() == 5 * [False] + 6 * [True]
    assert confidence[1] == pytest.approx(0.8647, abs=1e-4), "a 2D Gaussian within two sigma"


@pytest.mark.parametrize(
    ("tracks", "message"),
    [
        (make_tracks([[0, 1.2, 1.2], [0, 1.7, 1.7]]), "same pixel"),
        (make_tracks([[0, 1, 300]]), "outside"),
        (make_tracks([[0.5, 1, 1]]), "none of their frames"),
        (make_tracks(names=["a.png", "a.jpg"]), "a_a.npy"),
        (replace(make_tracks(), timeline=Timeline.uniform(3).at([0, 0.5, 1])), "integer frames"),
    ],
)
def test_tracks_that_cannot_be_represented_are_refused(tmp_path, tracks, message):
    with pytest.raises(OmniError, match=message):
        tracks.save(tmp_path / "pairs", format=FORMAT)
    assert not list(tmp_path.iterdir())


def test_only_an_earlier_export_is_replaced(tmp_path):
    folder = tmp_path / "pairs"
    make_tracks().save(folder, format=FORMAT)
    make_tracks(names=["../../b.png", "/c.png"]).save(folder, format=FORMAT)
    written = {path.name for path in tmp_path.rglob("*")}
    assert written == {"pairs", ".omni_frames", "b_b.npy", "b_c.npy", "c_b.npy", "c_c.npy"}
    (folder / "b_notes.npy").touch()
    with pytest.raises(OmniError, match="b_notes"):
        make_tracks().save(folder, format=FORMAT)
    with pytest.raises(OmniError, match="folder"):
        make_tracks().save(folder / "b_notes.npy", format=FORMAT)
    (folder / "b_notes.npy").unlink()
    (folder / ".omni_frames").unlink()  # like the files of another tracker
    with pytest.raises(OmniError, match="did not write"):
        make_tracks().save(folder, format=FORMAT)
    assert len(list(folder.iterdir())) == 4


def test_memory_is_a_fraction_of_the_output(tmp_path, monkeypatch):
    monkeypatch.setattr("omni.io.tracks.shape_of_motion._POSITIONS_PER_CHUNK", 5000)
    tracks = make_tracks(
        [[0, y, x] for y in range(100) for x in range(100)], list(map(str, range(30)))
    )
    tracemalloc.start()
    tracks.save(tmp_path, format=FORMAT)
    peak = tracemalloc.get_traced_memory()[1]
    tracemalloc.stop()
    assert peak < 16 * tracks.visible.size / 4
