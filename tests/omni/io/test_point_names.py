"""The names of points reach every format that has names, and stay distinct there."""

import json
import re
from pathlib import Path

import numpy as np
import pytest
from commands import run_cli
from hypothesis import given
from hypothesis import strategies as st

from omni.errors import OmniError
from omni.geometry.timeline import Timeline
from omni.io.tracks.api import Tracks
from omni.io.tracks.naming import adapt_names, list_track_names
from omni.io.tracks.queries import read_queries

NAMES = ["#1", "=A1", "", "Ohr, ä"]
FILLED = ["#1", "=A1", "track_2", "Ohr, ä"]


@pytest.fixture(autouse=True)
def folder(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)


def make_tracks(names):
    shape = len(names), 1
    return Tracks.from_fields(
        tracks=np.random.default_rng(0).uniform(1, 9, (*shape, 2)).astype(np.float32),
        visible=np.ones(shape, bool),
        sigma=np.ones(shape, np.float32),
        query_points=np.ones((len(names), 3), np.float32),
        size=(10, 10),
        timeline=Timeline.uniform(1, 24.0),
    ).with_names(names)


@pytest.mark.parametrize(
    "options", [{}, {"compress": True}, {"format": "cotracker"}, {"format": "mosca"}], ids=str
)
def test_names_come_back_from_every_npz_file(options):
    make_tracks(NAMES).save("t.npz", **options)
    assert Tracks.load("t.npz").point_names.tolist() == read_queries("t.npz")[1] == NAMES
    assert run_cli("convert", "t.npz", "-o", "t.csv") == 0
    assert read_queries("t.csv")[1] == FILLED


def test_names_add_one_optional_array_to_format_1():
    make_tracks([""] * 4).save("plain.npz")
    assert run_cli("convert", "plain.npz", "-o", "named.npz", "--names", *"abcd") == 0
    plain, named = (dict(np.load(f"{name}.npz")) for name in ("plain", "named"))
    assert named.pop("point_names").tolist() == list("abcd") and named["format_version"] == 1
    np.testing.assert_equal(named, plain)
    assert Tracks.load("plain.npz").point_names is None


def test_names_follow_their_tracks():
    tracks = make_tracks(NAMES)
    changed = tracks.subset(np.array([3, 0])).select_times(np.array([0])).resized((20, 20))
    joined = Tracks.concatenate([make_tracks([""]).resized((20, 20)), changed])
    assert joined.point_names.tolist() == ["", "Ohr, ä", "#1"]
    assert tracks.with_names(None).point_names is None


@pytest.mark.parametrize("library", ["pandas", "xarray"])
def test_names_reach_data_frames(library):
    pytest.importorskip(library, reason='needs pip install ".[science]"')
    assert getattr(make_tracks(NAMES), f"to_{library}")()["name"].values.tolist() == FILLED


@pytest.mark.parametrize(
    "names", [np.array(["a"]), np.array([b"\xff"] * 2), np.full(2, 1 << 30, "<u4").view("<U1")]
)
@pytest.mark.parametrize("read", [Tracks.load, read_queries])
def test_malformed_names_are_refused(read, names):
    np.savez("t.npz", **make_tracks(["a", "b"]).to_arrays() | {"point_names": names})
    with pytest.raises(OmniError, match=r"t\.npz: point_names"):
        read("t.npz")


def test_a_format_without_names_says_so(caplog):
    make_tracks([""] * 4).save("t.txt", format="aftereffects")
    assert not caplog.text
    make_tracks(NAMES).save("t.txt", format="aftereffects")
    assert "names of the points" in caplog.text


def test_a_default_name_is_not_that_of_another_point():
    assert list_track_names(make_tracks(["", "track_0"])) == ["track_0_2", "track_0"]


READERS = {
    "nuke": lambda text: re.findall(r'1\} "(.*?)" ', text),
    "equalizer": lambda text: text.splitlines()[1::4],
    "blender": lambda text: [row[0] for row in json.loads(text.split('"""')[3])],
    "deeplabcut": lambda text: text.splitlines()[1].split(",")[1::3],
}


@pytest.mark.parametrize(
    ("format", "names", "expected"),
    [
        ("nuke", ["#1", "_1", "a b", "a_b"], ["_1_2", "_1", "a_b_2", "a_b"]),
        ("equalizer", ["a\tb", "a b", " ", "_"], ["a b_2", "a b", "__2", "_"]),
        ("blender", ["ä" * 40 + "l", "ä" * 40 + "r"], ["ä" * 31, "ä" * 30 + "_2"]),
        ("deeplabcut", ["paw", "paw", "paw_2"], ["paw", "paw_3", "paw_2"]),
    ],
)
def test_names_stay_distinct(format, names, expected):
    make_tracks(names).save("out", format=format)
    assert READERS[format](Path("out").read_text(encoding="utf-8")) == expected


def test_body_parts_stay_distinct_in_hdf5():
    pytest.importorskip("tables.file", reason='needs pip install ".[science]"')
    import pandas as pd

    make_tracks(["paw", "paw"]).save("t.h5")
    assert pd.read_hdf("t.h5").columns.unique("bodyparts").tolist() == ["paw", "paw_2"]


@given(st.lists(st.text("ä _2", min_size=1, max_size=5), max_size=30))
def test_adapted_names_are_distinct_and_valid_ones_stay(names):
    adapted = adapt_names(names, lambda name: name.replace(" ", "_"), max_bytes=4)
    assert len(set(adapted)) == len(names)
    for name in [*adapted, *names]:
        is_valid = " " not in name and len(name.encode()) <= 4
        assert is_valid == (name in adapted)
        if is_valid and name in names:
            assert adapted[names.index(name)] == name
