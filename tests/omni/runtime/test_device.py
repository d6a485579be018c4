from pathlib import Path

import pytest
import torch

from omni.errors import OmniError
from omni.runtime.device import assign_gpus, choose_device, find_kernel_fault
from omni.runtime.isolation import isolate


@pytest.mark.parametrize(
    ("device", "jobs", "gpu_count", "visible", "expected"),
    [
        ("auto", 0, 1, None, ["0"]),
        ("cuda", 0, 3, None, ["0", "1", "2"]),
        ("auto", 5, 2, None, ["0", "1", "0", "1", "0"]),
        ("auto", 1, 2, None, ["0"]),
        ("auto", 0, 2, "3, 1", ["3", "1"]),
        ("cuda", 0, 2, "GPU-8932f937,MIG-5c89852c", ["GPU-8932f937", "MIG-5c89852c"]),
        ("auto", 2, 1, "2,-1,0", ["2", "2"]),  # CUDA ignores the entries from an invalid one on
        ("auto", 0, 0, "", [None] * 16),
        ("auto", 3, 0, None, [None] * 3),
        ("cpu", 0, 2, None, [None] * 16),
        ("cuda:1", 0, 2, "4,6", [None]),
        ("cuda:1", 2, 2, None, [None] * 2),
        ("mps", 0, 0, None, [None]),
    ],
)
def test_jobs_are_spread_over_the_visible_gpus(device, jobs, gpu_count, visible, expected):
    assert assign_gpus(device, jobs, 16, gpu_count, visible) == expected


def test_a_forked_process_avoids_or_explains_the_gpu_of_its_parent(monkeypatch, caplog):
    monkeypatch.setattr(torch.cuda, "is_available", lambda: True)
    monkeypatch.setattr(torch.cuda, "_is_in_bad_fork", lambda: True)
    assert choose_device("auto").type == "cpu"
    assert "spawn" in caplog.text
    with pytest.raises(OmniError, match="spawn"):
        choose_device("cuda:0")
    with pytest.raises(OmniError, match="spawn"):
        isolate(torch.cuda.init)()  # torch does this before it puts a tensor on a GPU


def test_an_apple_gpu_is_chosen_with_a_warning(monkeypatch):
    warnings = []
    monkeypatch.setattr(torch.backends.mps, "is_available", lambda: True)
    monkeypatch.setattr("omni.runtime.device._warn_once", warnings.append)
    assert choose_device("mps").type == "mps" and "untested" in warnings[0]


def test_an_older_gpu_gets_the_documented_command(monkeypatch):
    def fail(*_, **__):
        raise RuntimeError("CUDA error: no kernel image is available")

    monkeypatch.setattr(torch, "ones", fail)
    monkeypatch.setattr(torch.cuda, "get_device_name", lambda _: "GPU")
    monkeypatch.setattr(torch.cuda, "get_device_capability", lambda _: (7, 0))
    command = find_kernel_fault(0)[1].split("`")[1].split(" && ")[-1]
    guide = (Path(__file__).parents[3] / "docs/installation.md").read_text(encoding="utf-8")
    assert "torch<2.15" in command and command in guide
    monkeypatch.setattr(torch.cuda, "get_device_capability", lambda _: (12, 0))
    assert "cu126" not in find_kernel_fault(0)[1]
