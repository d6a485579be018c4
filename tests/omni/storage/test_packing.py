"""The compressed files of a span."""

import numpy as np

from omni.storage.packing import PackedFiles, write_items


def test_equal_neighbors_are_stored_once(tmp_path):
    items = np.random.default_rng(0).integers(256, size=(3, 4000), dtype=np.uint8)[[0, 0, 1, 2, 2]]
    files = PackedFiles(tmp_path, None)
    write_items(path := files.locate("descriptors", "key"), items)
    assert path.stat().st_size < 3.1 * 4000
    read = [files.read("descriptors", "key", k, (4000,), np.uint8) for k in range(5)]
    np.testing.assert_array_equal(read, items)
