"""Time the cases with one checkout, and keep the results so that an interrupted run resumes."""

import hashlib
import json
import shlex
import shutil
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from functools import cached_property, partial
from pathlib import Path

from benchmarks.record import REPO
from benchmarks.speed.cases import MAIN_CASE, Case
from benchmarks.speed.timing import Checkout, Cost, Outcome

__all__ = ["MAX_GROWTH", "Bench", "Timing", "prepare_inputs"]

MAX_GROWTH = 15
"""Factor by which ten times the input may increase the CPU time."""

MAX_REPEATS = 5
REPEAT_SECONDS = 1.0
"""A command is repeated until it has taken this long in total, and its fastest run counts."""

Values = Mapping[str, object]
"""The placeholders of the cases for one size."""


@dataclass(frozen=True)
class Timing:
    """The costs of a case through one interface: for the small input, then for any large one."""

    case: str
    interface: str
    costs: Sequence[Cost]

    @property
    def growth(self) -> float | None:
        """The ratio of the CPU times of both sizes."""
        return self.costs[1].cpu / self.costs[0].cpu if self.costs[1:] else None

    @property
    def is_flagged(self) -> bool:
        """Whether the time grows too fast."""
        return (self.growth or 0) > MAX_GROWTH


def prepare_inputs(work: Path, shape: Sequence[int]) -> list[Values]:
    """Generate the inputs unless they exist; `shape` is (T, H, W) of the small clip."""
    folder = work / f"inputs-{'x'.join(map(str, shape))}"
    if not (folder / "values.json").is_file():
        arguments = ["-m", "benchmarks.speed.inputs", str(folder), *map(str, shape)]
        Checkout(REPO, work / "bytecode").run_python(arguments, REPO, 1)
    return json.loads((folder / "values.json").read_text(encoding="utf-8"))


@dataclass(frozen=True)
class Bench:
    """Times cases with one checkout.

    Attributes:
        checkout: The version of omni.
        work: Folder for the runs and the results.
        values: The inputs of the small and of the large size.
        cores: Number of cores.
    """

    checkout: Checkout
    work: Path
    values: Sequence[Values]
    cores: int

    @cached_property
    def folder(self) -> Path:
        """The folder of this source code and these inputs, so that no other result is reused."""
        digest = hashlib.sha256(repr(self.values).encode())
        for package in ("omni", "preprocess", "configs"):
            for file in sorted((self.checkout.root / package).rglob("*")):
                if file.suffix in (".py", ".yaml", ".json"):
                    digest.update(file.read_bytes())
        return self.work / digest.hexdigest()[:12]

    def measure(self, case: Case, interface: str, again: bool = False) -> Timing:
        """Return the saved costs of a case's `command` or `python`, or else measure them.

        Raises:
            OmniError: The case fails.
        """
        key = hashlib.sha256(repr((case, interface, self.cores)).encode()).hexdigest()[:12]
        path = self.folder / f"{key}.json"
        if again or not path.is_file():
            time_case = self._time_command if interface == "command" else self._time_function
            costs = time_case(case, [0, 1] if case.grows else [0])
            path.with_suffix(".partial").write_text(json.dumps(costs), encoding="utf-8")
            path.with_suffix(".partial").replace(path)
        saved = json.loads(path.read_text(encoding="utf-8"))
        return Timing(case.name, interface, [Cost(*cost) for cost in saved])

    def _time_command(self, case: Case, sizes: Sequence[int]) -> list[Cost]:
        fastest = []
        for size in sizes:
            costs = [self.checkout.run_warm(partial(self._run_command, case, size)).cost]
            while len(costs) < MAX_REPEATS and sum(cost.cpu for cost in costs) < REPEAT_SECONDS:
                costs.append(self._run_command(case, size).cost)
            fastest.append(min(costs))
        return fastest

    def _run_command(self, case: Case, size: int) -> Outcome:
        folder = self._prepare(case, size, "command")
        line = case.command.format_map(
            {name: shlex.quote(str(value)) for name, value in self.values[size].items()}
        )
        outcome = self.checkout.run_omni(line, folder, self.cores, case.page, case.exit_code)
        if case is MAIN_CASE and not self._locate_run(size).exists():
            (folder / "new").rename(self._locate_run(size))
        return outcome

    def _time_function(self, case: Case, sizes: Sequence[int]) -> list[Cost]:
        """Time the calls in one process, after a call that loads the libraries and the kernels."""
        arguments = [str(Path(__file__).with_name("functions.py"))]
        for index, size in enumerate([0, *sizes]):
            folder = self._prepare(case, size, f"call-{index}")
            arguments += [str(folder), case.python.format_map(self.values[size])]
        # -P keeps the modules beside the script from hiding others of the same name.
        outcome = self.checkout.run_python(["-P", *arguments], self.folder, self.cores)
        _, *costs = json.loads(outcome.output.splitlines()[-1])
        return [Cost(*cost) for cost in costs]

    def _prepare(self, case: Case, size: int, name: str) -> Path:
        """Return a new folder with the run that a case needs."""
        run = self._locate_run(size if case.grows == "frames" else 0)
        needs_run = "run" in f"{case.command} {case.setup}".split() or "'run'" in case.python
        if needs_run and not run.exists():
            self._run_command(MAIN_CASE, size if case.grows == "frames" else 0)
        folder = self.folder / name
        shutil.rmtree(folder, ignore_errors=True)
        folder.mkdir(parents=True)
        if needs_run:  # It lies as deep as where it was made, so it still finds its video.
            shutil.copytree(run, folder / "run", ignore=shutil.ignore_patterns(*case.removes))
        if case.setup:
            self.checkout.run_omni(case.setup, folder, self.cores)
        return folder

    def _locate_run(self, size: int) -> Path:
        return self.folder / f"run-{size}"
