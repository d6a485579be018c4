"""Two checkouts in turns: each runs its own code, and the table tells what was measured."""

import json
import subprocess
import sys
from pathlib import Path

import pytest

from omni.evaluation.synthetic.clip import make_clip

SCRIPT = Path(__file__).resolve().parents[2] / "benchmarks" / "turns.py"
TINY = "data.resolution=0 model.hidden=8 output.render_frames=2 optim.steps=3".split()
A_SECOND = "import time\nwhile time.process_time() < 1: pass\nraise SystemExit"


def turns(folder: Path, code: str, count: int, *more: str) -> subprocess.CompletedProcess:
    """So many turns beside a checkout whose package is this code."""
    (folder / "before" / "omni").mkdir(parents=True, exist_ok=True)
    (folder / "before" / "omni" / "__init__.py").write_text(code)
    make_clip("demo", 5, (48, 64)).save_clip(folder / "tiny.npz", points=24)
    command = [sys.executable, SCRIPT, "before", "--data", "tiny.npz", f"--turns={count}"]
    command += ["-o", "turns.json", *(f"--set={each}" for each in TINY), *more]
    return subprocess.run(command, cwd=folder, capture_output=True, text=True, check=False)


@pytest.mark.slow
def test_checkouts_take_turns_and_a_second_call_goes_on(tmp_path):
    records = []
    for count in (1, 2):
        done = turns(tmp_path, A_SECOND, count)
        assert done.returncode == 0, done.stderr
        records.append(json.loads((tmp_path / "turns.json").read_text())["results"])
    earlier, rows = records
    assert rows[:2] == earlier
    assert [row["checkout"] for row in rows] == ["before", "now", "now", "before"]
    first, second, third, fourth = (row["cpu_seconds"] for row in rows)
    assert first == pytest.approx(1, abs=0.3) and fourth == pytest.approx(1, abs=0.3)
    assert f"| {(second + third) / (first + fourth):.2f} |" in done.stdout.splitlines()[-1]
    other = turns(tmp_path, A_SECOND, 3, "--config=draft")
    assert other.returncode and "other checkouts or settings" in other.stderr
    assert json.loads((tmp_path / "turns.json").read_text())["results"] == rows


def test_a_run_that_fails_is_not_timed(tmp_path):
    done = turns(tmp_path, "raise SystemExit('it broke')", 1)
    assert done.returncode and "it broke" in done.stderr and "Traceback" not in done.stderr
    assert not (tmp_path / "turns.json").exists()
