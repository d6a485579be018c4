"""The number of usable cores."""

import os
from pathlib import Path

import pytest

from omni.runtime import cores

V1, V2 = "/sys/fs/cgroup/cpu/cpu.cfs_", "/sys/fs/cgroup"


@pytest.mark.parametrize(
    ("group", "files", "expected"),
    [
        ("", {}, 6),
        ("0::/", {f"{V2}/cpu.max": "max 100000"}, 6),
        ("0::/", {f"{V2}/cpu.max": "800000 100000"}, 6),
        ("0::/a/b", {f"{V2}/a/b/cpu.max": "400000 100000", f"{V2}/a/cpu.max": "150000 100000"}, 2),
        ("3:cpu,cpuacct:/docker", {f"{V1}quota_us": "50000", f"{V1}period_us": "100000"}, 1),
        ("3:cpu,cpuacct:/", {f"{V1}quota_us": "-1", f"{V1}period_us": "100000"}, 6),
    ],
)
def test_affinity_and_quotas_limit_the_cores(monkeypatch, group, files, expected):
    files = {"/proc/self/cgroup": group, **files}
    monkeypatch.setattr(os, "process_cpu_count", lambda: 6)
    monkeypatch.setattr(Path, "read_text", lambda path, **_: files.get(path.as_posix(), ""))
    monkeypatch.setattr(cores, "_read_quotas", cores._read_quotas.__wrapped__)
    assert cores.count_usable_cores() == expected


def test_no_other_module_counts_cores():
    root = Path(cores.__file__).parents[2]
    sources = [path for name in ("omni", "preprocess") for path in (root / name).rglob("*.py")]
    words = b"cpu_count", b"sched_getaffinity"
    assert [p.name for p in sources if any(w in p.read_bytes() for w in words)] == ["cores.py"]
