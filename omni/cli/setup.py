"""Commands that inspect the settings, pretrained weights and installation."""

import sys
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Annotated, Literal

from tyro.conf import Positional, arg

from omni.cli.options import Device, Overrides, optional_arg
from omni.errors import OmniError
from omni.runtime.device import choose_device
from omni.runtime.diagnostics import Finding, examine_machine

__all__ = ["config", "doctor", "weights"]


def weights(
    action: Positional[Literal["list", "get"]] = "list",
    networks: Positional[Annotated[tuple[str, ...], optional_arg("[NETWORK ...]")]] = (),
    /,
) -> None:
    """List pretrained weights, or download them for offline use.

    Args:
        action: Use list to show the weights and their locations, or get to download them.
        networks: Names of the networks, as shown by `omni weights`. get requires at least one name;
            list shows all networks by default.

    Examples:
        omni weights
        omni weights get dinov2 sam2
    """
    from omni.pretrained.weights import PUBLISHED, cached_weights, find_weights

    if action == "get":
        if not networks:
            raise OmniError(f"name one or more networks to download: {', '.join(PUBLISHED)}")
        for name in networks:
            print(find_weights(name).path)
        return
    if unknown := [name for name in networks if name not in PUBLISHED]:
        raise OmniError(f"unknown network {unknown[0]!r}: choose from {', '.join(PUBLISHED)}")
    for name in networks or PUBLISHED:
        published = PUBLISHED[name]
        cached, source = cached_weights(name), published.source
        print(f"{name:<13}{published.purpose}; {published.size_mb} MB; {published.license}")
        print(f"{'':<13}{source.url} (SHA-256 {source.digest}...)")
        print(f"{'':<13}{cached.path if cached else 'not cached: downloaded on first use'}")


def config(
    preset: Annotated[str | None, optional_arg("NAME|FILE"), arg(name="config")] = None,
    overrides: Overrides = [],  # noqa: B006
) -> None:
    """List all settings with their values and descriptions.

    Args:
        preset: Preset or YAML file to show (default: the built-in values). Presets: default (for a
            GPU), cpu (lower resolution), draft (fastest, less accurate), omnimotion (OmniMotion as
            published by Wang et al., 2023, for a GPU), omnimotion-cpu (the same, scaled down).
        overrides: Override one setting, such as data.resolution=384.

    Examples:
        omni config --config draft
    """
    from omni.config import describe, load_config

    for name, value, description in describe(load_config(preset or "", overrides)):
        print(f"{name:<32}{value:<24}{description}")


def doctor(
    run: Positional[Annotated[Path | None, optional_arg("[RUN]")]] = None,
    /,
    gpu: bool = False,
    device: Device = None,
    overrides: Overrides = [],  # noqa: B006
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
        from omni.tasks.doctor import diagnose_pipeline

        yield from diagnose_pipeline(run)
        if device is not None:
            chosen = choose_device(device, "--device cpu")
            from omni.tasks.device_check import check_device

            yield from check_device(chosen, overrides)
