"""The advice for a GPU that torch cannot use, with a script in place of nvidia-smi."""

import os
import sys
from pathlib import Path

import pytest
import torch
from commands import run_cli, write_clip

from omni.cli.doctor.machine import examine_machine
from omni.errors import OmniError
from omni.runtime.cuda_builds import find_driver_fault
from omni.runtime.device import choose_device

pytestmark = pytest.mark.skipif(sys.platform == "win32", reason="needs an executable script")


@pytest.fixture
def machine(tmp_path, monkeypatch):
    """Return a function that sets the driver, the GPU and the CUDA version of torch."""
    monkeypatch.setenv("PATH", f"{tmp_path}{os.pathsep}{os.environ['PATH']}")
    monkeypatch.delenv("CUDA_VISIBLE_DEVICES", raising=False)
    monkeypatch.setattr(torch.cuda, "is_available", lambda: False)

    def set_up(driver, capability, cuda="13.2"):
        answers = {"driver_version": driver, "compute_cap": capability}
        cases = "".join(f"*={field}) echo {text};; " for field, text in answers.items() if text)
        script = f'#!/bin/sh\ncase "$1" in {cases}*) echo "Version 1.0 has failed"; exit 2;; esac\n'
        (tmp_path / "nvidia-smi").write_text(script, encoding="utf-8")
        (tmp_path / "nvidia-smi").chmod(0o755)
        monkeypatch.setattr(torch.version, "cuda", cuda)

    return set_up


@pytest.mark.parametrize(
    ("driver", "capability", "cuda", "cause", "steps"),
    [
        ("535.104.05", "8.0", "13.2", "580 or later, and this is 535", {"to 580", "cu126"}),
        ("535.104.05", "7.0", "13.2", "needs driver 580", {"cu126"}),  # CUDA 13 lacks a V100
        ("570.86", "12.0", "13.2", "needs driver 580", {"to 580"}),  # CUDA 12.6 lacks an RTX 50
        ("515.65.01", "8.6", "13.2", "needs driver 580", {"to 580"}),
        ("470.82", None, "13.2", "needs driver 580", {"to 525", "cu126"}),
        ("515.65.01", "6.1", "12.6", "needs driver 525", {"to 525"}),
        ("581.15", "8.9", None, "without CUDA", {"newest CUDA"}),
        ("581.15", "6.1", None, "without CUDA", {"cu126"}),
        ("560.94", "8.9", None, "without CUDA", {"to 580", "newest CUDA", "cu126"}),
        ("580.82.07", "8.0", "13.2", "driver 580", {"restart"}),
    ],
)
def test_the_advice_suits_the_gpu_and_the_driver(machine, driver, capability, cuda, cause, steps):
    machine(driver, capability, cuda)
    problem, remedy = find_driver_fault()
    known = "to 525", "to 580", "cu126", "newest CUDA", "restart"
    assert cause in problem and {step for step in known if step in remedy} == steps


def test_a_gpu_that_works_or_is_absent_or_hidden_is_no_fault(machine, monkeypatch):
    machine(None, None)
    assert find_driver_fault() is None
    machine("535.104.05", "8.0")
    monkeypatch.setenv("CUDA_VISIBLE_DEVICES", "")
    assert find_driver_fault() is None
    monkeypatch.delenv("CUDA_VISIBLE_DEVICES")
    monkeypatch.setattr(torch.cuda, "is_available", lambda: True)
    assert find_driver_fault() is None


def test_doctor_and_optimize_give_the_documented_command(machine, tmp_path, caplog):
    machine("535.104.05", "8.0")
    problem, remedy = find_driver_fault()
    guide = (Path(__file__).parents[3] / "docs/installation.md").read_text(encoding="utf-8")
    assert all(command in guide for command in remedy.split("`")[1].split(" && "))
    assert (problem, remedy) in [(item.message, item.advice) for item in examine_machine(tmp_path)]
    with pytest.raises(OmniError, match="needs driver 580.*cu126.*device=cpu"):
        choose_device("cuda")
    clip = write_clip(tmp_path / "clip.mp4")
    assert run_cli("preprocess", clip, "-o", tmp_path / "run", "--config", "draft") == 0
    assert caplog.text.count(f"{problem}: {remedy}") == 1
