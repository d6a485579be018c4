"""Exports whose libraries report a full disk in their own way."""

import sqlite3

import numpy as np
import pytest

import omni
from omni.errors import OmniError


@pytest.fixture
def tracks(tmp_path):
    positions = np.random.default_rng(0).uniform(1, 40, (3000, 8, 2)).astype(np.float32)
    np.savez(tmp_path / "in.npz", tracks=positions, visible=np.ones((3000, 8), bool))
    return omni.Tracks.load(tmp_path / "in.npz", size=(48, 64))


def test_colmap_reports_a_full_disk_and_keeps_the_earlier_file(tracks, tmp_path, monkeypatch):
    connect, databases = sqlite3.connect, []

    def connect_to_small_disk(path):
        databases.append(connect(path))
        databases[0].execute("PRAGMA max_page_count = 20")
        return databases[0]

    monkeypatch.setattr(sqlite3, "connect", connect_to_small_disk)
    (path := tmp_path / "out" / "a.db").parent.mkdir()
    path.write_text("earlier")
    with pytest.raises(OmniError, match="a.db.*free some disk space"):
        tracks.save(path)
    assert [file.read_text() for file in path.parent.iterdir()] == ["earlier"]
    with pytest.raises(sqlite3.ProgrammingError, match="closed"):  # or it would keep its space
        databases[0].execute("SELECT 1")


@pytest.mark.parametrize(
    ("name", "library"),
    [("a.h5", "tables"), ("a.rrd", "rerun"), ("a.usdc", "pxr"), ("a.usda", "pxr")],
)
def test_a_write_that_fails_midway_is_one_error(name, library, tracks, tmp_path):
    pytest.importorskip(library)
    resource = pytest.importorskip("resource")
    limits = resource.getrlimit(resource.RLIMIT_FSIZE)
    resource.setrlimit(resource.RLIMIT_FSIZE, (50_000, limits[1]))
    try:
        with pytest.raises(OmniError, match=f"cannot write .*{name}.*too large"):
            tracks.save(tmp_path / "out" / name)
    finally:
        resource.setrlimit(resource.RLIMIT_FSIZE, limits)
    assert not list((tmp_path / "out").iterdir())
