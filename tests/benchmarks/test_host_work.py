"""Test the attribution of work to the host and the simulated device."""

import runpy
import time
from pathlib import Path

import torch

SCRIPT = Path(__file__).resolve().parents[2] / "benchmarks" / "host_work.py"


def test_work_is_attributed_to_the_device_of_its_tensors(monkeypatch):
    monkeypatch.syspath_prepend(str(SCRIPT.parent))
    script = runpy.run_path(str(SCRIPT))
    meter = script["WorkMeter"]()
    with script["torch_threads"](1), script["devices"].simulated(), meter.attach():
        for device in ("cpu", "cuda"):
            matrix, end = torch.ones(700, 700, device=device), time.process_time() + 0.2
            with meter.measure(device):
                while time.process_time() < end:
                    matrix.mm(matrix)
    assert meter.stages["cpu"]["device"] == 0 and meter.stages["cpu"]["host"] > 0.15
    assert meter.stages["cuda"]["device"] > max(0.1, 3 * meter.stages["cuda"]["host"])
    assert all(hasattr(*function) for function in script["STAGES"].values())
