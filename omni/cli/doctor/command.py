"""The command `omni doctor`."""

import sys
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Annotated

from tyro.conf import arg

from omni.cli.doctor.findings import Finding
from omni.cli.doctor.machine import examine_machine
from omni.errors import OmniError
from omni.options import Device, Overrides
from omni.runtime.device import choose_device

__all__ = ["doctor"]


def doctor(
    run: Annotated[Path | None, arg(metavar="[RUN]")] = None,
    /,
    gpu: bool = False,
    device: Device = None,
    overrides: Overrides = (),
) -> None:
    """Check the installation, a run folder or a GPU, and suggest fixes.

    The exit code is 1 if there is a problem.

    Args:
        run: Run folder to check in addition to the installation.
        gpu: Also run short fits and RAFT on the GPU and on the CPU, and report their agreement,
            speed and memory.
        device: Device that --gpu checks: cuda, cuda:N, mps or cpu (default: cuda).
        overrides: Override one flow setting of --gpu, such as flow.weights=raft.pth.

    Examples:
        omni doctor
        omni doctor runs/clip
        omni doctor --gpu
    """
    if not gpu and (device or overrides):
        raise OmniError("--device and --set only apply to the GPU check: add --gpu")
    problems = 0
    for finding in _run_checks(run, (device or "cuda") if gpu else None, overrides):
        print(finding, flush=True)  # a driver can abort the process
        problems += finding.status == "problem"
    if problems:
        sys.exit(1)


def _run_checks(
    run: Path | None, device: str | None, overrides: Sequence[str]
) -> Iterator[Finding]:
    """Check the machine and, if the required libraries load, the pipeline, run and device."""
    if (yield from examine_machine(Path.cwd() if run is None else run)):
        from omni.cli.doctor.pipeline import diagnose_pipeline

        yield from diagnose_pipeline(run)
        if device is not None:
            chosen = choose_device(device, "--device cpu")
            from omni.cli.doctor.device import check_device

            yield from check_device(chosen, overrides)
