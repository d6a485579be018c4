"""Run a process on given cores, and measure what it costs."""

import os
import re
import shlex
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import NamedTuple
from urllib.request import ProxyHandler, build_opener

from omni.errors import OmniError

__all__ = ["Checkout", "Cost", "Outcome", "run_process"]

SERVER_TIMEOUT_SECONDS = 600


class Cost(NamedTuple):
    """CPU seconds of all processes, wall seconds, and the peak megabytes of the largest process."""

    cpu: float
    wall: float
    megabytes: float


class Outcome(NamedTuple):
    """The cost of a process, its standard output, and its log."""

    cost: Cost
    output: str
    log: str


def run_process(
    command: Sequence[str],
    folder: Path,
    cores: int,
    variables: Mapping[str, str],
    page: str = "",
    exit_code: int = 0,
) -> Outcome:
    """Run a command in a folder on the first `cores` cores, without other limits on its threads.

    Args:
        command: Program and arguments.
        folder: Working directory.
        cores: Number of cores.
        variables: Environment variables to change.
        page: If given, the command is a server that prints its address. It is stopped after it has
            delivered this page.
        exit_code: The expected exit code.

    Raises:
        OmniError: There are too few cores, or the command fails.
    """
    available = sorted(os.sched_getaffinity(0))
    if cores > len(available):
        raise OmniError(f"{cores} cores are needed, but {len(available)} are available")
    environment = {k: v for k, v in os.environ.items() if not k.endswith("_NUM_THREADS")}
    with tempfile.TemporaryFile("w+") as log:
        os.sched_setaffinity(0, available[:cores])  # the command inherits it
        start = time.perf_counter()
        try:
            process = subprocess.Popen(
                command,
                cwd=folder,
                env=environment | dict(variables),
                stdout=subprocess.PIPE,
                stderr=log,
                text=True,
            )
        finally:
            os.sched_setaffinity(0, available)
        with process:
            assert process.stdout is not None
            try:
                is_served = bool(page) and _fetch_page(process.stdout.readline(), page)
                output = "" if page else process.stdout.read()
            except BaseException:
                process.terminate()
                raise
            if is_served:
                process.kill()  # its shutdown is no part of the wait
            _, status, usage = os.wait4(process.pid, 0)
            process.returncode = os.waitstatus_to_exitcode(status)
        wall = time.perf_counter() - start
        log.seek(0)
        said = log.read()
    if not is_served and process.returncode != exit_code:
        last_lines = "\n".join((output + said).splitlines()[-8:])
        raise OmniError(f"{shlex.join(command)} ended with {process.returncode}:\n{last_lines}")
    cost = Cost(usage.ru_utime + usage.ru_stime, wall, usage.ru_maxrss * 1024 / 1e6)
    return Outcome(cost, output, said)


def _fetch_page(line: str, page: str) -> bool:
    """Read a page from the local server whose address a line gives; return False without one."""
    if address := re.search(r"http://[^/\s]+", line):
        opener = build_opener(ProxyHandler({}))
        with opener.open(f"{address[0]}/{page}", timeout=SERVER_TIMEOUT_SECONDS) as response:
            response.read()
    return address is not None


@dataclass(frozen=True)
class Checkout:
    """A version of omni, which runs with the libraries of this interpreter.

    Attributes:
        root: Folder of the source.
        bytecode: Folder of the compiled modules. An installed package has those too.
    """

    root: Path
    bytecode: Path

    def run_python(
        self, arguments: Sequence[str], folder: Path, cores: int, page: str = "", exit_code: int = 0
    ) -> Outcome:
        """Run Python with this version; see `run_process`."""
        variables = {
            "PYTHONPATH": str(self.root),
            "PYTHONPYCACHEPREFIX": str(self.bytecode),
            "PYTHONDONTWRITEBYTECODE": "",
        }
        return run_process([sys.executable, *arguments], folder, cores, variables, page, exit_code)

    def run_omni(
        self, line: str, folder: Path, cores: int, page: str = "", exit_code: int = 0
    ) -> Outcome:
        """Run `omni` with the arguments in `line`; see `run_process`."""
        arguments = ["-m", "omni.cli", *shlex.split(line)]
        return self.run_python(arguments, folder, cores, page, exit_code)

    def run_warm(self, attempt: Callable[[], Outcome]) -> Outcome:
        """Make an attempt, and a second one if the first had to compile modules or kernels."""
        start = time.time()
        outcome = attempt()
        has_compiled = any(file.stat().st_mtime > start for file in self.bytecode.rglob("*.pyc"))
        return attempt() if has_compiled or "compiling kernels" in outcome.log else outcome
