"""Test the timing comparison of two checkouts."""

import json
import subprocess
import sys
from pathlib import Path

import pytest

from scripts.synthetic.clip import make_clip

pytestmark = pytest.mark.slow

SCRIPT = Path(__file__).resolve().parents[2] / "benchmarks" / "compare_checkouts.py"
TINY_SETTINGS = (
    "data.resolution=0 output.render_frames=2 optim.warm_start_steps=3 optim.steps=3".split()
)
ONE_SECOND_LOOP = "import time\nwhile time.process_time() < 1: pass\nraise SystemExit"


def run_comparison(
    folder: Path, code: str, count: int, *arguments: str
) -> subprocess.CompletedProcess:
    """Run `count` repeats against a fake checkout whose package consists of `code`."""
    (folder / "before" / "omni").mkdir(parents=True, exist_ok=True)
    (folder / "before" / "omni" / "__init__.py").write_text(code)
    make_clip("demo", 5, (48, 64)).save_clip(folder / "tiny.npz", points=24)
    command = [sys.executable, SCRIPT, "before", "--data", "tiny.npz", f"--repeats={count}"]
    command += [
        "-o",
        "comparison.json",
        *(f"--set={setting}" for setting in TINY_SETTINGS),
        *arguments,
    ]
    return subprocess.run(command, cwd=folder, capture_output=True, text=True, check=False)


def test_checkouts_alternate_and_a_second_call_resumes(tmp_path):
    records = []
    for count in (1, 2):
        process = run_comparison(tmp_path, ONE_SECOND_LOOP, count)
        assert process.returncode == 0, process.stderr
        records.append(json.loads((tmp_path / "comparison.json").read_text())["results"])
    earlier, rows = records
    assert rows[:2] == earlier
    assert [row["checkout"] for row in rows] == ["before", "now", "now", "before"]
    first, second, third, fourth = (row["cpu_seconds"] for row in rows)
    assert first == pytest.approx(1, abs=0.3) and fourth == pytest.approx(1, abs=0.3)
    assert f"| {(second + third) / (first + fourth):.2f} |" in process.stdout.splitlines()[-1]
    other = run_comparison(tmp_path, ONE_SECOND_LOOP, 3, "--config=draft")
    assert other.returncode and "other checkouts or settings" in other.stderr
    assert json.loads((tmp_path / "comparison.json").read_text())["results"] == rows


def test_a_run_that_fails_is_not_timed(tmp_path):
    process = run_comparison(tmp_path, "raise SystemExit('it broke')", 1)
    assert process.returncode and "it broke" in process.stderr and "Traceback" not in process.stderr
    assert not (tmp_path / "comparison.json").exists()


def test_concurrent_runs_of_the_same_code_are_kept_and_score_alike(tmp_path):
    make_clip("demo", 5, (48, 64)).save_clip(tmp_path / "tiny.npz", points=24)
    command = [sys.executable, SCRIPT, SCRIPT.parents[1], "--data=tiny.npz", "--repeats=1"]
    command += ["--concurrent", "--score", "--out=out.json", *(f"--set={s}" for s in TINY_SETTINGS)]
    subprocess.run(command, cwd=tmp_path, check=True)
    before, now = json.loads((tmp_path / "out.json").read_text())["results"]
    assert before["AJ"] == pytest.approx(now["AJ"]) and now["AJ"] > 0.2
    assert len(list(tmp_path.glob("runs/compare/*/tracks.npz"))) == 2
