"""The device that torch computes on."""

import shutil
import subprocess
from typing import TYPE_CHECKING

from omni.errors import OmniError

if TYPE_CHECKING:
    import torch

__all__ = ["choose_device", "has_unusable_gpu"]


def choose_device(name: str, cpu_option: str = "--set device=cpu") -> "torch.device":
    """Return the torch device called `name`; a CUDA device includes its index.

    Args:
        name: auto (CUDA where there is one, else the CPU), cpu, cuda or cuda:N.
        cpu_option: The option that error messages suggest for selecting the CPU.

    Raises:
        OmniError: there is no such device, or `omni` does not use it.
    """
    import torch

    if name == "auto":
        name = "cuda" if torch.cuda.is_available() else "cpu"
    try:
        device = torch.device(name)
    except RuntimeError:
        device = None
    if device is not None and device.type == "mps":
        raise OmniError(
            "Apple's GPU (mps) is not used, since it lacks the double precision in which positions "
            f"are read from the field: use {cpu_option}"
        )
    if device is None or device.type not in ("cpu", "cuda"):
        raise OmniError(f"device {name!r} is not one of auto, cpu, cuda, cuda:N")
    if device.type == "cpu":
        return torch.device("cpu")
    if not torch.cuda.is_available():
        raise OmniError(f"no CUDA device is available: use {cpu_option}, or a CUDA build of torch")
    index = torch.cuda.current_device() if device.index is None else device.index
    if index >= torch.cuda.device_count():
        last = torch.cuda.device_count() - 1
        raise OmniError(f"there is no {name}, the last one here is cuda:{last}: choose another")
    return torch.device("cuda", index)


def has_unusable_gpu() -> bool:
    """Whether an NVIDIA GPU is here that this build of torch cannot use, as usual on Windows."""
    import torch

    if torch.cuda.is_available() or shutil.which("nvidia-smi") is None:
        return False
    try:
        found = subprocess.run(["nvidia-smi", "-L"], capture_output=True, timeout=60)
    except (OSError, subprocess.TimeoutExpired):
        return False
    return found.returncode == 0 and b"GPU" in found.stdout
