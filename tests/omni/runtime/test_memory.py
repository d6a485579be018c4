from pathlib import Path
from types import SimpleNamespace

import cv2
import numpy as np
import pytest
import torch

from omni.runtime.memory import available_memory, is_out_of_memory

GIB = 1 << 30
NESTED_CGROUP = "/sys/fs/cgroup/jobs.slice/job7"
CGROUP_V1_ROOT = "/sys/fs/cgroup/memory"


def cgroup_files(folder, limit, used, prefix="", names=("memory.max", "memory.current"), **stat):
    stat = "\n".join(f"{prefix}{name}_file {value}" for name, value in stat.items())
    values = (str(limit), str(used), stat)
    return dict(zip((f"{folder}/{n}" for n in (*names, "memory.stat")), values, strict=True))


def cgroup_v1_files(folder, limit, used, **stat):
    names = "memory.limit_in_bytes", "memory.usage_in_bytes"
    return cgroup_files(folder, limit, used, "total_", names, **stat)


@pytest.mark.parametrize(
    ("files", "expected"),
    [
        ({}, 20 * GIB),
        (
            {
                "/proc/self/cgroup": "0::/",
                **cgroup_files(
                    "/sys/fs/cgroup", 8 * GIB, 7 * GIB, inactive=3 * GIB, active=2 * GIB
                ),
            },
            6 * GIB,
        ),
        (
            {
                "/proc/self/cgroup": "0::/jobs.slice/job7",
                **cgroup_files(NESTED_CGROUP, "max", 5 * GIB),
                **cgroup_files("/sys/fs/cgroup/jobs.slice", 4 * GIB, 3 * GIB, inactive=GIB),
            },
            2 * GIB,
        ),
        (
            {
                "/proc/self/cgroup": "9:name=systemd:/\n4:memory:/docker/abc\n0::/",
                **cgroup_v1_files(CGROUP_V1_ROOT, 3 * GIB, 2 * GIB, inactive=GIB // 2, active=0),
                "/sys/fs/cgroup/memory/memory.max": "1",
            },
            GIB + GIB // 2,
        ),
        (
            {
                "/proc/self/cgroup": "4:cpu,memory:/job",
                **cgroup_v1_files(f"{CGROUP_V1_ROOT}/job", 2 * GIB, 3 * GIB),
                **cgroup_v1_files(CGROUP_V1_ROOT, (1 << 63) - 4096, 9 * GIB),
            },
            0,
        ),
    ],
    ids=["machine", "v2 with cache", "limit of a parent", "v1 seen from a container", "v1 nested"],
)
def test_available_memory_respects_cgroup_limits(monkeypatch, files, expected):
    machine = SimpleNamespace(available=20 * GIB)
    monkeypatch.setattr("psutil.virtual_memory", lambda: machine)
    monkeypatch.setattr(Path, "read_text", lambda path, **_: files.get(path.as_posix(), ""))
    assert available_memory() == expected


@pytest.mark.parametrize(
    "allocate",
    [
        lambda: np.empty(1 << 60, np.uint8),
        lambda: torch.empty(1 << 60, dtype=torch.uint8),
        lambda: cv2.copyMakeBorder(
            np.zeros((4, 4, 4)), 0, (1 << 31) - 10, 0, (1 << 25), cv2.BORDER_REPLICATE
        ),
    ],
    ids=["numpy", "torch", "opencv"],
)
def test_failed_allocations_are_detected(allocate):
    with pytest.raises(Exception) as caught:
        allocate()
    assert is_out_of_memory(caught.value), caught.value


@pytest.mark.parametrize(
    ("error", "expected"),
    [
        (RuntimeError("CUDA error: out of memory"), True),
        (RuntimeError("CUDA error: CUBLAS_STATUS_ALLOC_FAILED when calling cublasCreate"), True),
        (torch.OutOfMemoryError("CUDA out of memory"), True),
        (RuntimeError("could not create a primitive"), True),
        (RuntimeError("could not create a primitive descriptor for a matmul primitive"), False),
        (RuntimeError("shapes do not match"), False),
        (ValueError("Insufficient memory.mp4 is not a video"), False),
    ],
)
def test_gpu_and_onednn_errors_are_classified(error, expected):
    assert is_out_of_memory(error) == expected
