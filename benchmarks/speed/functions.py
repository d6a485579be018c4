"""Time Python statements without the imports: `python functions.py FOLDER STATEMENTS ...`.

Each pair of arguments is run in its folder, in turn. The last line of the output lists their
costs. This script also runs with other checkouts, so it imports nothing from `benchmarks`.
"""

import gc
import json
import logging
import os
import re
import resource
import sys
import time
from importlib import import_module
from pathlib import Path

IMPORTS = {
    "omni.apps.keypoints": ["save_points"],
    "omni.apps.layers": ["layers"],
    "omni.apps.masks": ["propagate", "segment"],
    "omni.apps.measure": ["measure"],
    "omni.apps.paint": ["paint"],
    "omni.apps.remove": ["inpaint"],
    "omni.apps.stabilize": ["stabilize"],
    "omni.batch.benchmark": ["run_benchmark"],
    "omni.evaluation.baselines": ["predict_baseline"],
    "omni.evaluation.metrics": ["evaluate"],
    "omni.evaluation.truth": ["load_truth"],
    "omni.pipeline": ["preprocess_video"],
    "omni.pipeline.full_flow": ["open_full_flow"],
    "omni.tracking": ["Edit", "EditLog"],
    "pathlib": ["Path"],
}
"""The names that the statements can use besides `omni`, by module."""


def import_names(statements: str) -> dict[str, object]:
    """Import only what the statements call, because each library adds to the peak memory."""
    called = re.findall(r"(?<![.\w])(\w+)\(", statements)
    names: dict[str, object] = {"omni": import_module("omni")}
    for module, members in IMPORTS.items():
        names |= {name: getattr(import_module(module), name) for name in members if name in called}
    return names


def read_cpu_seconds() -> float:
    """Return the CPU time of this process and of the workers that have ended."""
    workers = resource.getrusage(resource.RUSAGE_CHILDREN)
    return time.process_time() + workers.ru_utime + workers.ru_stime


def measure(folder: str, statements: str) -> tuple[float, float, float]:
    """Return the CPU seconds, the wall seconds and the peak megabytes of the statements."""
    names = import_names(statements)
    os.chdir(folder)
    gc.collect()
    Path("/proc/self/clear_refs").write_text("5")  # resets the peak of the resident size
    cpu = read_cpu_seconds()
    wall = time.perf_counter()
    exec(statements, names)
    seconds = read_cpu_seconds() - cpu, time.perf_counter() - wall
    status = Path("/proc/self/status").read_text()
    return *seconds, int(status.partition("VmHWM:")[2].split()[0]) * 1024 / 1e6


if __name__ == "__main__":
    logging.basicConfig()
    logging.getLogger("omni").setLevel(logging.INFO)  # tells of the compilation of kernels
    print(json.dumps(list(map(measure, sys.argv[1::2], sys.argv[2::2], strict=True))))
