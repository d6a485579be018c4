"""The command `omni doctor`."""

import sys
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Annotated

from omni.cli.doctor.findings import Finding
from omni.errors import OmniError
from omni.options import Arg, Device, Overrides

__all__ = ["doctor"]


def doctor(
    run: Annotated[Path | None, Arg(metavar="[RUN]")] = None,
    /,
    gpu: bool = False,
    tracker: Annotated[str | None, Arg(metavar="NAME|MODULE:FUNCTION")] = None,
    device: Device = None,
    overrides: Overrides = (),
) -> None:
    """Check the installation, a run folder, a GPU or a tracker.

    The exit code is 1 if there is a problem.

    Args:
        run: Run folder to check in addition to the installation.
        gpu: Also run short fits, and real batches of the field, RAFT, DINOv2, ResNet-18 and SAM 2
            on the GPU. Reports their agreement with the CPU, their speed and their memory.
        tracker: Also score a tracker, such as bootstapir, on a generated clip with ground truth.
            This downloads it if necessary.
        device: Device of --gpu and --tracker: cuda, cuda:N, mps or cpu (default: cuda, or for
            --tracker alone the CPU if there is no GPU).
        overrides: Override one flow setting of --gpu, such as flow.weights=raft.pth.

    Examples:
        omni doctor
        omni doctor runs/clip
        omni doctor --gpu
        omni doctor --tracker bootstapir
    """
    if overrides and not gpu:
        raise OmniError("--set only applies to the GPU check: add --gpu")
    if device and not gpu and tracker is None:
        raise OmniError("--device only applies to two checks: add --gpu or --tracker")
    problems = 0
    for finding in _run_checks(run, gpu, tracker, device or ("cuda" if gpu else "auto"), overrides):
        print(finding, flush=True)  # a driver can abort the process
        problems += finding.status == "problem"
    if problems:
        sys.exit(1)


def _run_checks(
    run: Path | None, gpu: bool, tracker: str | None, device: str, overrides: Sequence[str]
) -> Iterator[Finding]:
    """Check the machine and, if the required libraries load, everything else that is asked for."""
    from omni.cli.doctor.machine import examine_machine
    from omni.runtime.device import check_device_name, choose_device

    check_device_name(device)
    if (yield from examine_machine(Path.cwd() if run is None else run)):
        from omni.cli.doctor.pipeline import diagnose_pipeline

        yield from diagnose_pipeline(run)
        if gpu:
            chosen = choose_device(device, "--device cpu")
            from omni.cli.doctor.device import check_device

            yield from check_device(chosen, overrides)
        if tracker is not None:
            from omni.cli.doctor.tracker import check_tracker

            yield from check_tracker(tracker, choose_device(device, "--device cpu"))
