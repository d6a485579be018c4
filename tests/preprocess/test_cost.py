import numpy as np
import pytest

from omni.errors import OmniError
from omni.preprocess.cost import file_bytes, max_workers_for_memory, require_space


def test_file_size_is_exact(tmp_path):
    arrays = {"flow": ((30, 12, 17, 2), np.int16), "evidence": ((30, 12, 17), np.uint8)}
    total = 0
    for name, (shape, dtype) in arrays.items():
        np.save(tmp_path / f"{name}.npy", np.zeros(shape, dtype))
        total += (tmp_path / f"{name}.npy").stat().st_size
    assert file_bytes(arrays) == total


def test_insufficient_disk_space_is_reported_before_writing(tmp_path):
    arrays = {"flow": ((10**6, 10**4, 10**4, 2), np.int16)}
    folder = tmp_path / "run" / "store"
    with pytest.raises(OmniError, match=r"needs 400000\.0 GB more"):
        require_space(folder, arrays)
    assert not folder.parent.exists()
    require_space(folder, {"flow": ((2, 4, 4, 2), np.int16)})


def test_worker_count_is_limited_by_memory():
    size, video = (480, 854), (1080, 1920)
    assert max_workers_for_memory(16, size, video, 64 << 30) == 16
    assert (
        max_workers_for_memory(16, size, video, (600 << 20) + 12 * 1080 * 1920 + 3 * 200_000_000)
        == 3
    )
    assert max_workers_for_memory(16, size, video, 0) == 1
