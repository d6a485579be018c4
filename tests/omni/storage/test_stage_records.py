"""The key of a stage, and its entry in the report."""

import subprocess
import sys
from subprocess import PIPE

from omni.config import load_config
from omni.storage.recipe import Recipe
from omni.storage.report import read_report, record_stage
from omni.storage.stage import FIT, FRAMES


def test_a_change_reaches_every_later_stage_and_no_other():
    stages = Recipe("early", inputs=(FRAMES,)), Recipe("late", inputs=(FIT,))

    def list_outdated(*settings, **keys):
        before, after = load_config("cpu"), load_config("cpu", settings)
        return [stage.name for stage in stages if stage.key({}, before) != stage.key(keys, after)]

    assert list_outdated("optim.checkpoint_seconds=1") == []
    assert list_outdated("sampling.tracker=chains") == ["late"]
    assert list_outdated(flow="other") == list_outdated(matches="other") == ["late"]
    assert list_outdated(frames="other") == ["early", "late"]


def test_cpu_time_includes_other_processes(tmp_path):
    busy = "import time\nwhile time.process_time() < 0.5: pass\nprint(flush=True)\ninput()"
    with subprocess.Popen(
        [sys.executable, "-c", "input()\n" + busy], stdin=PIPE, stdout=PIPE
    ) as job:
        with record_stage(tmp_path, "work"):
            job.stdin.write(b"\n")
            job.stdin.flush()
            job.stdout.readline()
        job.communicate(b"\n")
    assert read_report(tmp_path)["stages"]["work"]["cpu_seconds"] > 0.3
