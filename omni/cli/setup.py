"""Commands on this machine and on settings."""

import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Annotated, Literal

from tyro.conf import Positional, arg

from omni.cli.options import Overrides, given
from omni.errors import OmniError
from omni.runtime.diagnostics import Finding, examine_machine

__all__ = ["config", "doctor", "weights"]


def weights(
    action: Positional[Literal["list", "get"]] = "list",
    networks: Positional[Annotated[tuple[str, ...], given("NETWORK")]] = (),
    /,
) -> None:
    """List pretrained weights, or download them ahead of time for offline use.

    Args:
        action: list the weights and their locations, or get (download) them
        networks: networks to list or download, e.g. omni weights get dinov2 sam2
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
    preset: Annotated[str | None, given("NAME|FILE"), arg(name="config")] = None,
    overrides: Overrides = [],  # noqa: B006
) -> None:
    """Every setting, its value and its meaning.

    Args:
        preset: preset or YAML file (default: no preset)
        overrides: change one setting; may be repeated
    """
    from omni.config import describe, load_config

    for name, value, meaning in describe(load_config(preset or "", overrides)):
        print(f"{name:<32}{value:<24}{meaning}")


def doctor(run: Positional[Annotated[Path | None, given("RUN")]] = None, /) -> None:
    """Check this machine, and a run folder: what works, and how to repair the rest.

    Args:
        run: run folder to check as well
    """
    problems = 0
    for finding in _findings(run):
        print(finding)
        problems += finding.status == "problem"
    if problems:
        sys.exit(1)


def _findings(run: Path | None) -> Iterator[Finding]:
    if (yield from examine_machine(Path.cwd() if run is None else run)):
        from omni.tasks.doctor import diagnose_pipeline

        yield from diagnose_pipeline(run)
