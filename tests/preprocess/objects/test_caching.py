"""The cache of selections is bounded, and is never needed."""

import errno
import os

import numpy as np
import pytest

from omni.preprocess.objects.caching import MAX_BYTES, SelectionCache
from omni.storage.layout import RunPaths

ARRAYS = {"values": np.arange(10_000, dtype=np.uint8)}


@pytest.fixture
def run(tmp_path, monkeypatch):
    """A run whose cache has room for three frames."""
    monkeypatch.setitem(MAX_BYTES, "frame", 35_000)
    paths = RunPaths(tmp_path / "run")
    paths.store.mkdir(parents=True)
    paths.request.touch()
    return paths


def pass_through(run, keys):
    """Load or else save some frames as one selection does, and return those that were loaded."""
    cache, loaded = SelectionCache(run.folder, "frame"), ""
    for key in keys:
        if arrays := cache.load(key):
            np.testing.assert_array_equal(arrays["values"], ARRAYS["values"])
            loaded += key
        else:
            cache.save(key, ARRAYS)
    return loaded


def test_a_video_that_does_not_fit_keeps_its_first_frames(run):
    assert [pass_through(run, "abcde") for _ in range(3)] == ["", "abc", "abc"]
    assert sum(path.stat().st_size for path in run.selections.iterdir()) <= MAX_BYTES["frame"]


def test_the_least_recently_used_file_of_the_same_kind_makes_room(run):
    SelectionCache(run.folder, "masks").save("a", ARRAYS)
    pass_through(run, "abc")
    for path in run.selections.iterdir():
        os.utime(path, (0, 0))
    pass_through(run, "ac")
    pass_through(run, "d")
    assert pass_through(run, "acdb") == "acd" and SelectionCache(run.folder, "masks").load("a")


def test_a_damaged_file_is_replaced(run):
    pass_through(run, "a")
    (path,) = run.selections.iterdir()
    data = bytearray(path.read_bytes())
    data[len(data) // 2] ^= 1
    path.write_bytes(data)
    assert [pass_through(run, "a") for _ in range(2)] == ["", "a"]


def test_a_read_only_run_is_read(run, monkeypatch):
    def refuse(*arguments, **options):
        raise OSError(errno.EROFS, "Read-only file system")

    pass_through(run, "a")
    for name in "utime", "replace":
        monkeypatch.setattr(os, name, refuse)
    assert [pass_through(run, "ab") for _ in range(2)] == ["a", "a"]
    assert len(list(run.selections.iterdir())) == 1


def test_nothing_is_written_outside_a_run(run, tmp_path):
    other = tmp_path / "other"
    other.mkdir()
    run.selections.symlink_to(other)
    pass_through(run, "a")
    pass_through(RunPaths(other), "a")
    assert not list(other.iterdir())
