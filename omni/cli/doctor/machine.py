"""Check the installed packages and the hardware. This works even if torch does not import."""

import importlib.metadata
import importlib.util
import os
import platform
import shutil
import subprocess
import sys
from collections.abc import Generator, Iterator
from pathlib import Path

from omni.cli.doctor.findings import Finding
from omni.errors import short_reason
from omni.runtime.cores import count_usable_cores
from omni.runtime.cuda_builds import find_driver_fault
from omni.runtime.device import find_kernel_fault
from omni.runtime.memory import available_memory
from omni.runtime.opencv import find_opencv_packages, format_repair

__all__ = ["examine_machine"]

_PACKAGES = "omni-motion torch torchvision numpy scipy av pillow tensorboard pydantic"
"""Distributions whose versions are reported."""
_TINY_CUDA_NN_GUIDE = 'see "tiny-cuda-nn" in docs/installation.md'
"""Where the build is described. It takes several commands, and an edit of the source."""
_LOW_DISK_BYTES = 5e9
"""Free disk space below which the user is warned."""
_LOW_MEMORY_BYTES = 3e9
"""Available memory below which the user is warned."""


def examine_machine(folder: Path) -> Generator[Finding, None, bool]:
    """Yield findings on package versions, OpenCV, GPUs, memory and the disk that holds `folder`.

    The generator's return value is whether OpenCV and PyTorch can be imported.
    """
    yield _check_versions()
    opencv = _check_opencv()
    yield opencv
    packages = find_opencv_packages() if opencv.status == "ok" else {}
    if len(packages) > 1:
        names = ", ".join(map(" ".join, packages.items()))
        message = f"OpenCV is installed {len(packages)} times ({names})"
        yield Finding("problem", f"{message}: they overwrite each other's files", format_repair())
    torch_problem = _check_torch()
    if torch_problem is None:
        yield from _check_gpus()
        yield _check_tiny_cuda_nn()
    else:
        yield torch_problem
    yield _check_memory()
    yield _check_disk(folder)
    return torch_problem is None and opencv.status == "ok"


def _check_versions() -> Finding:
    versions = [f"{name} {_installed_version(name) or 'missing'}" for name in _PACKAGES.split()]
    message = f"Python {platform.python_version()} on {platform.platform()}; {', '.join(versions)}"
    if any(name.endswith("missing") for name in versions):
        return Finding("problem", message, "run `pip install .` in omni's checkout")
    return Finding("ok", message)


def _installed_version(name: str) -> str | None:
    try:
        return importlib.metadata.version(name)
    except importlib.metadata.PackageNotFoundError:
        return None


def _check_opencv() -> Finding:
    try:
        import cv2

        cv2.DISOpticalFlow.create(cv2.DISOPTICAL_FLOW_PRESET_MEDIUM)
    except (ImportError, AttributeError) as error:
        return Finding("problem", f"OpenCV does not work ({short_reason(error)})", format_repair())
    return Finding("ok", f"OpenCV {cv2.__version__} with DIS optical flow")


def _check_torch() -> Finding | None:
    """Return a problem if PyTorch cannot be imported, otherwise None."""
    try:
        import torch  # noqa: F401 - a broken installation can fail in many ways
    except Exception as error:
        message = f"torch does not import ({short_reason(error)})"
        return Finding("problem", message, "pip install --force-reinstall torch torchvision")
    return None


def _check_gpus() -> Iterator[Finding]:
    import torch

    if not torch.cuda.is_available():
        if fault := find_driver_fault():
            yield Finding("problem", *fault)
        else:
            yield Finding("note", "no CUDA device", "the cpu preset is used")
        return
    for index in range(torch.cuda.device_count()):
        if fault := find_kernel_fault(index):
            yield Finding("problem", *fault)
            continue
        properties = torch.cuda.get_device_properties(index)
        free, total = (size / 2**30 for size in torch.cuda.mem_get_info(index))
        message = f"cuda:{index} {properties.name}, {free:.1f} of {total:.1f} GiB free"
        advice = "other programs use its memory: see nvidia-smi" if free < total / 2 else ""
        yield Finding("note" if advice else "ok", message, advice)


def _check_tiny_cuda_nn() -> Finding:
    import torch

    if importlib.util.find_spec("tinycudann") is None:
        advice = f"optional, for hash grids on CUDA: {_TINY_CUDA_NN_GUIDE}"
        return Finding("note", "tiny-cuda-nn is not installed", advice)
    if not torch.cuda.is_available():
        return Finding("note", "tiny-cuda-nn is installed, but needs a CUDA device")
    if not _command_succeeds(sys.executable, "-c", "import tinycudann"):
        advice = f"build it for this GPU and torch: {_TINY_CUDA_NN_GUIDE}"
        return Finding("problem", "tiny-cuda-nn does not import", advice)
    return Finding("ok", "tiny-cuda-nn")


def _command_succeeds(*command: str) -> bool:
    try:
        return subprocess.run(command, capture_output=True, timeout=60).returncode == 0
    except OSError, subprocess.TimeoutExpired:
        return False


def _check_memory() -> Finding:
    free = available_memory()
    cores = count_usable_cores()
    message = f"{free / 1e9:.1f} GB of memory available, {cores} cores"
    if free < _LOW_MEMORY_BYTES:
        return Finding("note", message, "use --config cpu and a lower data.resolution")
    return Finding("ok", message)


def _check_disk(folder: Path) -> Finding:
    existing = next(p for p in (folder, *folder.absolute().parents) if p.exists())
    free = shutil.disk_usage(existing).free
    message = f"{free / 1e9:.1f} GB free at {existing.absolute()}"
    if not os.access(existing, os.W_OK):
        return Finding("problem", f"{existing} is read-only", "choose another run folder with -o")
    if free < _LOW_DISK_BYTES:
        return Finding(
            "note", message, "a 100-frame video needs about 1 GB: free disk space or use -o"
        )
    return Finding("ok", message)
