import numpy as np
import pytest

from omni.errors import OmniError
from omni.preprocess.cost import (
    CostEstimate,
    estimate_cost,
    file_bytes,
    max_workers_for_memory,
    require_space,
)
from omni.preprocess.flow.dis import DisFlow
from omni.preprocess.flow.pairs import schedule_pairs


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


def test_estimate_grows_with_pairs_and_reads_as_one_line():
    images = tuple(np.random.default_rng(0).integers(0, 255, (2, 48, 48, 3), dtype=np.uint8))
    few, many = (
        estimate_cost(images, (48, 48), schedule_pairs(count, "log", 8), {}, DisFlow())
        for count in (4, 400)
    )
    assert 0 < few.seconds < many.seconds
    assert "\n" not in str(many)
    assert str(CostEstimate(1_900_000_000, 50_000_000, 660)) == (
        "1.9 GB on disk, 50.0 MB of memory, about 11 min"
    )


def test_warm_up_time_is_excluded(monkeypatch):
    """A network on a GPU loads its kernels during the first call."""

    class Network:
        name, workers, batch, clock, calls = "network-1", 1, 1, 0.0, 0

        def estimate(self, image1, image2, flow_init=None):
            self.clock, self.calls = self.clock + (1 if self.calls else 1000), self.calls + 1
            return np.zeros((*image1.shape[:2], 2), np.float32)

    network = Network()
    monkeypatch.setattr("time.perf_counter", lambda: network.clock)
    images = tuple(np.zeros((2, 8, 8, 3), np.uint8))
    assert estimate_cost(images, (8, 8), schedule_pairs(9, "log", 1), {}, network).seconds == 16


def test_worker_count_is_limited_by_memory():
    size, video = (480, 854), (1080, 1920)
    assert max_workers_for_memory(16, size, video, 64 << 30) == 16
    assert (
        max_workers_for_memory(16, size, video, (600 << 20) + 12 * 1080 * 1920 + 3 * 200_000_000)
        == 3
    )
    assert max_workers_for_memory(16, size, video, 0) == 1


def test_workers_do_not_speed_up_a_provider_that_already_uses_all_cores(monkeypatch):
    class Network:
        name, workers, batch, clock = "network-1", 4, 1, 0.0

        def estimate(self, image1, image2, flow_init=None):
            self.clock += 1
            return np.zeros((*image1.shape[:2], 2), np.float32)

    network = Network()
    monkeypatch.setattr("omni.preprocess.cost.worker_count", lambda _: 4)
    monkeypatch.setattr("time.perf_counter", lambda: network.clock)
    monkeypatch.setattr("time.process_time", lambda: 4 * network.clock)
    images = tuple(np.zeros((2, 8, 8, 3), np.uint8))
    assert estimate_cost(images, (8, 8), schedule_pairs(9, "log", 1), {}, network).seconds == 16
