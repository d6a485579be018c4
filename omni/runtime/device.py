"""Selection of the PyTorch device, and access to its memory."""

import logging
import re
from collections.abc import Iterator
from contextlib import contextmanager
from functools import cache
from typing import TYPE_CHECKING

from omni.errors import OmniError
from omni.runtime.cuda_builds import advise_build, find_driver_fault
from omni.runtime.memory import is_out_of_memory

if TYPE_CHECKING:
    import torch

__all__ = [
    "assign_gpus",
    "check_device_name",
    "choose_device",
    "explain_forked_cuda",
    "find_kernel_fault",
    "free_device_memory",
    "release_device_memory",
]

log = logging.getLogger(__name__)

_FORKED_CUDA = (
    "a forked process cannot use CUDA after its parent has: start the workers with "
    'multiprocessing_context="spawn", or open the run with omni.load(folder, device="cpu")'
)


def check_device_name(name: str) -> None:
    """Raise `OmniError` if no machine has a device of this name. This needs no PyTorch."""
    if not re.fullmatch(r"auto|(cpu|cuda|mps)(:(0|[1-9][0-9]{0,8}))?", str(name)):
        raise OmniError(f"device {name!r} is not one of auto, cpu, cuda, cuda:N, mps")


def choose_device(name: str, cpu_option: str = "--set device=cpu") -> torch.device:
    """Return the torch device called `name`; a GPU includes its index.

    Args:
        name: One of auto (CUDA if it works, otherwise the CPU), cpu, cuda, cuda:N or mps (an
            Apple GPU, which logs a warning that it is untested).
        cpu_option: The option that error messages suggest for selecting the CPU.

    Raises:
        OmniError: The device is unavailable or unsupported.
    """
    check_device_name(name)
    import torch

    if name == "auto":
        return _choose_working_device()
    device = torch.device(name)
    if device.type == "cpu":
        return torch.device("cpu")
    if device.type == "mps":
        if not torch.backends.mps.is_available():
            raise OmniError(f"no Apple GPU (mps) is available: use {cpu_option}")
        _warn_once(
            "device mps is untested: check it with `omni doctor --gpu --device mps`. If an "
            "operation is missing, set the environment variable PYTORCH_ENABLE_MPS_FALLBACK=1"
        )
        return torch.device("mps", 0)
    if fault := find_driver_fault():
        raise OmniError(f"{': '.join(fault)}; or use {cpu_option}")
    if not torch.cuda.is_available():
        raise OmniError(f"no CUDA device is available: use {cpu_option}, or a CUDA build of torch")
    if _has_forked_cuda():
        raise OmniError(_FORKED_CUDA)
    index = torch.cuda.current_device() if device.index is None else device.index
    if index >= torch.cuda.device_count():
        last = torch.cuda.device_count() - 1
        raise OmniError(f"device {name} does not exist: choose one of cuda:0 to cuda:{last}")
    if fault := find_kernel_fault(index):
        raise OmniError(f"{': '.join(fault)}, or use {cpu_option}")
    return torch.device("cuda", index)


def _choose_working_device() -> torch.device:
    """Return the current GPU, or another one, or the CPU. Warn about each GPU that is skipped."""
    import torch

    if torch.cuda.is_available() and _has_forked_cuda():
        _warn_once(f"{_FORKED_CUDA}. Continuing on the CPU")
    elif torch.cuda.is_available():
        for index in (torch.cuda.current_device(), *range(torch.cuda.device_count())):
            if not (fault := find_kernel_fault(index)):
                return torch.device("cuda", index)
            _warn_once(f"{': '.join(fault)}. Continuing without this GPU")
    return torch.device("cpu")


def _has_forked_cuda() -> bool:
    """Return whether a parent used CUDA before the fork. `is_available` does not check that."""
    import torch

    return bool(torch.cuda._is_in_bad_fork())


@contextmanager
def explain_forked_cuda() -> Iterator[None]:
    """Raise an `OmniError` with the remedy if the block fails on a GPU chosen before a fork."""
    try:
        yield
    except RuntimeError as error:
        if "CUDA" in str(error) and _has_forked_cuda():
            raise OmniError(_FORKED_CUDA) from None
        raise


def find_kernel_fault(index: int) -> tuple[str, str] | None:
    """Run one kernel on a CUDA device; if that fails, return the problem and its remedy.

    `torch.cuda.is_available` asks only the driver, and each build of torch omits some GPUs.
    """
    import torch

    try:
        torch.ones(1, device=f"cuda:{index}").add_(1)
    except RuntimeError as error:
        if is_out_of_memory(error):  # the work itself handles that
            return None
        reason = str(error).partition("\n")[0]
        remedy = "check it with nvidia-smi"
        if "kernel image" in reason:
            major, minor = torch.cuda.get_device_capability(index)
            remedy = f"for sm_{major}{minor}, {advise_build((major, minor))}"
        gpu = f"cuda:{index}, {torch.cuda.get_device_name(index)}"
        return f"torch {torch.__version__} cannot use {gpu} ({reason})", remedy
    return None


@cache
def _warn_once(message: str) -> None:
    log.warning(message)


def assign_gpus(
    device: str, jobs: int, cpu_jobs: int, gpu_count: int, visible: str | None
) -> list[str | None]:
    """Decide how many jobs run on this machine, and which GPU each of them sees.

    A job is confined to its GPU by `CUDA_VISIBLE_DEVICES`. Unlike the setting `device`, that is not
    saved with the run, and unlike torch's current device, it holds in all threads and subprocesses.

    Args:
        device: The setting `device`; see `choose_device`.
        jobs: Number of jobs; 0 means one per GPU that `device` allows, or `cpu_jobs` without one.
        cpu_jobs: Default number of jobs on the CPU.
        gpu_count: Number of CUDA devices that this process can use.
        visible: This process's `CUDA_VISIBLE_DEVICES`, or None if it is not set.

    Returns:
        For each job, its `CUDA_VISIBLE_DEVICES`, or None to inherit it. The GPUs take turns, so
        the first jobs of the list are also spread evenly.

    >>> assign_gpus("auto", jobs=3, cpu_jobs=16, gpu_count=2, visible="4,6")
    ['4', '6', '4']
    """
    if device not in ("auto", "cuda"):
        return [None] * (jobs or (cpu_jobs if device.startswith("cpu") else 1))
    if not gpu_count:
        return [None] * (jobs or cpu_jobs)
    names = visible.split(",") if visible else [str(index) for index in range(gpu_count)]
    return [names[job % gpu_count].strip() for job in range(jobs or gpu_count)]


def free_device_memory(device: torch.device) -> int:
    """Return the number of bytes that can still be allocated on a GPU."""
    import torch

    release_device_memory(device)  # blocks that earlier stages have freed would count as used
    if device.type == "mps":
        return max(0, torch.mps.recommended_max_memory() - torch.mps.driver_allocated_memory())
    return torch.cuda.mem_get_info(device)[0]


def release_device_memory(device: torch.device) -> None:
    """Return the unused blocks of PyTorch's allocator to a GPU. On a CPU, do nothing."""
    import torch

    if device.type == "cuda":
        torch.cuda.empty_cache()
    elif device.type == "mps":
        torch.mps.empty_cache()
