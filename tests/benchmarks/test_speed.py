"""The speed benchmark covers every command, and reports what it measures."""

import ast
import shlex
import sys
from collections import defaultdict

import pytest

import omni
from benchmarks.record import REPO
from benchmarks.speed import report
from benchmarks.speed.cases import CASES, Case
from benchmarks.speed.commands import Bench, Timing
from benchmarks.speed.functions import IMPORTS
from benchmarks.speed.main_job import alternate, time_peer
from benchmarks.speed.timing import Checkout, Cost
from omni.cli.commands import find_commands
from omni.cli.parsing import parse_options

COMMANDS = find_commands()
WITHOUT_FUNCTION = {"batch", "board", "doctor", "view", "weights"}

on_linux = pytest.mark.skipif(sys.platform != "linux", reason="the benchmark requires Linux")


def test_every_command_and_its_function_has_a_case():
    working = [case for case in CASES if case.command and "--help" not in case.command]
    working = [case for case in working if not case.exit_code]
    assert {case.command.split()[0] for case in working} == COMMANDS.keys()
    with_function = {case.command.split()[0] for case in working if case.python}
    assert with_function == COMMANDS.keys() - WITHOUT_FUNCTION
    assert len({case.name for case in CASES}) == len(CASES)


@pytest.mark.parametrize("case", CASES, ids=lambda case: case.name)
def test_a_case_has_valid_options_and_known_names(case):
    values = defaultdict(lambda: "4")
    for line in filter(None, (case.setup, case.command)):
        name, *options = shlex.split(line.format_map(values))
        if "--help" not in line and not case.exit_code:
            parse_options(COMMANDS[name], options)
    nodes = ast.walk(ast.parse(case.python.format_map(values)))
    names = {node.id for node in nodes if isinstance(node, ast.Name)}
    assert names <= {"omni", "run"}.union(*IMPORTS.values())


def test_growth_beyond_the_limit_is_flagged():
    small = Cost(1, 1, 100)
    timings = [Timing("export", "python", [small, Cost(cpu, 1, 100)]) for cpu in (15, 16)]
    assert [timing.is_flagged for timing in timings] == [False, True]
    assert report.format_commands(timings).count("over 15") == 1
    assert "| 100 / 107 |" in report.format_commands(timings[1:], timings[:1])


@on_linux
@pytest.mark.slow
def test_timings_are_resumed_and_failures_are_not_saved(tmp_path):
    bench = Bench(Checkout(REPO, tmp_path / "bytecode"), tmp_path, [{"n": 1}, {"n": 200}], 1)
    case = Case("allocate", "config --unheard-of", "b'x' * {n} * 10**6")
    timing = bench.measure(case, "python")
    assert 190 < timing.costs[1].megabytes - timing.costs[0].megabytes < 210
    assert bench.measure(case, "python") == timing != bench.measure(case, "python", again=True)
    with pytest.raises(omni.OmniError, match="unheard-of"):
        bench.measure(case, "command")
    assert len(list(bench.folder.glob("*.json"))) == 1


@on_linux
def test_a_peer_runs_on_one_core_and_states_its_own_time():
    python = f"{shlex.quote(sys.executable)} -c"
    script = "import os; print('done in', 2.5 * len(os.sched_getaffinity(0)))"
    assert time_peer(f'{python} "{script}"').cpu == 2.5
    with pytest.raises(omni.OmniError, match="print its seconds"):
        time_peer(f"{python} pass")


def test_jobs_alternate_and_are_compared_within_each_round():
    seconds = iter([10, 20, 30, 60])

    def job():
        return Cost(value := next(seconds), value, 1)

    costs = alternate({"omni": job, "peer": job}, 2)
    table = report.format_main_job(costs, frames=10, shows_wall=False)
    assert "| omni | 2.00 |" in table and "| peer | 4.00 |" in table
    assert table.count("0.50 (0.50 to 0.50)") == 1
    assert report.format_main_job(costs, 10, shows_wall=True).count("0.50 (0.50 to 0.50)") == 2


def test_recording_replaces_only_its_table(tmp_path, monkeypatch):
    before = report.DOCUMENT.read_text(encoding="utf-8")
    (document := tmp_path / "speed.md").write_text(before, encoding="utf-8")
    monkeypatch.setattr(report, "DOCUMENT", document)
    monkeypatch.setattr(report, "RESULTS", tmp_path)
    monkeypatch.setattr("benchmarks.record.describe_machine", dict)
    monkeypatch.setattr("sys.argv", ["speed", "--peer", "python private.py"])
    report.record("main-job", [])
    report.write_table("new table")
    after = document.read_text(encoding="utf-8")
    assert "<!-- speed:main-job -->\nnew table\n\n<!-- /speed -->" in after
    assert after.endswith(before[before.index("<!-- /speed -->") :])
    assert "private" not in (tmp_path / "speed_main_job.json").read_text(encoding="utf-8")
