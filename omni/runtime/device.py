"""Selection of the PyTorch device."""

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
        name: One of auto (CUDA if available, otherwise the CPU), cpu, cuda or cuda:N.
        cpu_option: The option that error messages suggest for selecting the CPU.

    Raises:
        OmniError: The device is unavailable or unsupported.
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
            "device mps (Apple GPU) is not supported, because track prediction needs double "
            f"precision: use {cpu_option}"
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
        raise OmniError(f"device {name} does not exist: choose one of cuda:0 to cuda:{last}")
    return torch.device("cuda", index)


def has_unusable_gpu() -> bool:
    """Return whether an NVIDIA GPU is present that the installed PyTorch build cannot use."""
    import torch

    if torch.cuda.is_available() or shutil.which("nvidia-smi") is None:
        return False
    try:
        result = subprocess.run(["nvidia-smi", "-L"], capture_output=True, timeout=60)
    except (OSError, subprocess.TimeoutExpired):
        return False
    return result.returncode == 0 and b"GPU" in result.stdout
