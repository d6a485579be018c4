"""The options and the error handling of `benchmarks.accuracy` and `benchmarks.mechanisms`."""

import argparse
import logging
import sys
from collections.abc import Callable
from pathlib import Path
from typing import get_args

from benchmarks.accuracy.cache import Reuse
from benchmarks.accuracy.variants import Workspace
from benchmarks.record import REPO
from omni.errors import OmniError
from omni.preprocess.pretrained.weights import find_weights
from omni.runtime.files import make_folder
from omni.runtime.signals import interruptible

__all__ = ["make_parser", "make_workspace", "require_networks", "run_command"]

NETWORKS = "dinov2", "resnet18", "sam2"


def make_parser(program: str, description: str) -> argparse.ArgumentParser:
    """Return a parser with the options of `make_workspace`."""
    formatter = argparse.RawDescriptionHelpFormatter
    parser = argparse.ArgumentParser(program, description=description, formatter_class=formatter)
    add = parser.add_argument
    add("--data", type=Path, help="folder of the datasets, which adds the long form")
    add("--work", type=Path, default=REPO / "runs" / "accuracy", help="folder of the cached runs")
    add("--reuse", choices=get_args(Reuse), default="none", help="last stage that is unchanged")
    parser.set_defaults(from_previous=False)
    return parser


def make_workspace(options: argparse.Namespace) -> Workspace:
    """Return the folders and the cache policy that the options ask for.

    Raises:
        OmniError: The folder of the runs is not writable.
    """
    work, data = (path.expanduser().absolute() for path in (options.work, options.data or Path()))
    try:
        make_folder(work)
    except OmniError:
        raise OmniError(f"cannot write into {work}: choose another folder with --work") from None
    return Workspace(work, data, options.reuse, reuses_base=not options.from_previous)


def require_networks() -> None:
    """Raise `OmniError` without the pretrained weights, which the preset would do without."""
    for network in NETWORKS:
        find_weights(network)


def run_command(name: str, command: Callable[[], int]) -> None:
    """Exit with the code that a command returns, or with one line if it cannot finish."""
    logging.basicConfig(format="%(message)s")
    logging.getLogger("omni").setLevel(logging.INFO)
    try:
        with interruptible():
            sys.exit(command())
    except OmniError as error:
        print(f"{name}: {error}", file=sys.stderr)
        sys.exit(2)
    except KeyboardInterrupt:
        print(f"{name}: stopped; run the same command again to continue", file=sys.stderr)
        sys.exit(130)
