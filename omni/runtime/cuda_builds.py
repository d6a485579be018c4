"""Explain why the installed build of PyTorch cannot use an NVIDIA GPU, and name one that can.

Sources: NVIDIA's CUDA Compatibility guide, and the support matrix in PyTorch's RELEASE.md.
"""

import os
import re
import subprocess

__all__ = ["advise_build", "find_driver_fault"]

MIN_DRIVERS = {12: 525, 13: 580}
"""The oldest driver for each major version of CUDA."""

MIN_CUDA_13_CAPABILITY = 7, 5
"""Compute capability of the oldest GPUs for which CUDA 13 compiles."""

MAX_CUDA_12_CAPABILITY = 9, 0
"""Compute capability of the newest GPUs for which PyTorch's build for CUDA 12.6 has kernels."""

_INSTALL_CUDA_12 = (
    'run `pip uninstall -y torch torchvision && pip install "torch<2.15" torchvision '
    "--index-url https://download.pytorch.org/whl/cu126` with Python 3.14"
)
"""PyTorch 2.14 is the last release for CUDA 12. With `--force-reinstall`, pip would also replace
NumPy and Pillow by the releases of that index, which may be too old."""

_INSTALL_NEWEST = "install PyTorch's build for the newest CUDA from pytorch.org"


def find_driver_fault() -> tuple[str, str] | None:
    """Return the problem and its remedy if there is an NVIDIA GPU, but torch finds no CUDA."""
    import torch

    if torch.cuda.is_available() or os.getenv("CUDA_VISIBLE_DEVICES") in ("", "-1"):
        return None
    if not (versions := _query_versions("driver_version")):
        return None
    driver = versions[0][0]
    capability = max(_query_versions("compute_cap"), default=None)
    problem = f"torch {torch.__version__} cannot use the NVIDIA GPU"
    if torch.version.cuda is None:
        return f"{problem}, because it is built without CUDA", advise_build(capability, driver)
    cuda = int(torch.version.cuda.partition(".")[0])
    if driver < (needed := MIN_DRIVERS.get(cuda, 0)):
        cause = f"CUDA {torch.version.cuda} needs driver {needed} or later, and this is {driver}"
        return f"{problem}, because {cause}", advise_build(capability, driver, cuda)
    remedy = "check CUDA_VISIBLE_DEVICES, restart the machine, or update the driver"
    return f"{problem} with CUDA {torch.version.cuda} and driver {driver}", remedy


def advise_build(
    capability: tuple[int, int] | None, driver: int = MIN_DRIVERS[13], installed: int = 0
) -> str:
    """Return the steps that lead to a driver and a build of PyTorch that suit a GPU.

    Args:
        capability: Its compute capability, or None if the driver is too old to report it.
        driver: Major version of the installed driver.
        installed: Major CUDA version of the installed build, if only the driver is at fault.
    """
    if installed == 12 or capability is None or capability < MIN_CUDA_13_CAPABILITY:
        return _list_steps(12, driver, installed)
    advice = _list_steps(13, driver, installed)
    if MIN_DRIVERS[12] <= driver < MIN_DRIVERS[13] and capability <= MAX_CUDA_12_CAPABILITY:
        advice += f"; or keep the driver, and {_INSTALL_CUDA_12}"
    return advice


def _list_steps(cuda: int, driver: int, installed: int) -> str:
    """Return what is left to do for a major version of CUDA."""
    steps = []
    if driver < MIN_DRIVERS[cuda]:
        steps.append(f"update the driver to {MIN_DRIVERS[cuda]} or later")
    if installed != cuda:
        steps.append(_INSTALL_CUDA_12 if cuda == 12 else _INSTALL_NEWEST)
    return ", then ".join(steps)


def _query_versions(field: str) -> list[tuple[int, int]]:
    """Return the major and minor number of a field of nvidia-smi for each GPU, if it answers."""
    command = ["nvidia-smi", f"--query-gpu={field}", "--format=csv,noheader"]
    try:
        answer = subprocess.run(command, capture_output=True, timeout=60, check=True).stdout
    except OSError, subprocess.SubprocessError:
        return []
    return [(int(major), int(minor)) for major, minor in re.findall(rb"(\d+)\.(\d+)", answer)]
