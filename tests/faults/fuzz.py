"""Fuzz every reader of untrusted files: each input must load or raise a clear error.

Usage: `python tests/faults/fuzz.py --inputs 20000 [READER ...]`

Hypothesis mutates valid files at the byte level, inside archives (with repaired checksums), and in
the keys and values of JSON files and checkpoints. Each reader runs in its own process, limited to 4
GB of additional memory and 10 seconds per input.

Failures are: any exception other than `OmniError`, a message longer than one line or 1,000
characters, a hang, a crash, a file written outside the folder, and memory growth above 512 MB.
"""

import argparse
import json
import logging
import signal
import subprocess
import sys
import tempfile
import traceback
import warnings
from collections import Counter
from pathlib import Path

import numpy as np
from damage import plans
from hypothesis import HealthCheck, Phase, given, settings
from readers import READERS

from omni.errors import OmniError


class Hang(BaseException):
    pass


def on_alarm(number, frame):
    raise Hang("10 seconds")


def fuzz(name, inputs, folder):
    """Run a reader on `inputs` mutated files.

    Returns:
        The count of each outcome (`read`, `refused` or a failure type), and one example per failure
        type.
    """
    counts, examples, tried = Counter(), {}, 0
    with warnings.catch_warnings():
        warnings.simplefilter("ignore")
        np.seterr(all="ignore")
        reader = READERS[name](folder)

        @settings(
            max_examples=inputs,
            database=None,
            deadline=None,
            derandomize=False,
            phases=[Phase.generate],
            suppress_health_check=list(HealthCheck),
        )
        @given(plans)
        def attempt(plan):
            nonlocal tried
            tried += 1
            signal.alarm(10)
            try:
                reader(plan)
                outcome = "read"
            except OmniError as error:
                clear = "\n" not in str(error) and len(str(error)) <= 1000
                outcome = "refused" if clear else "unclear message"
                problem = error
            except Hang as error:
                outcome, problem = "hang", error
            except Exception as error:
                outcome, problem = type(error).__name__, error
            finally:
                signal.alarm(0)
            counts[outcome] += 1
            if outcome not in ("read", "refused") and outcome not in examples:
                trace = traceback.format_exception(problem)
                examples[outcome] = f"{problem!s:.300} at {''.join(trace)[-900:]}"

        previous = signal.signal(signal.SIGALRM, on_alarm)
        try:
            while tried < inputs:  # Hypothesis stops early where it finds nothing new
                attempt()
        finally:
            signal.signal(signal.SIGALRM, previous)
    escaped = [str(p) for p in (folder.parent / "escaped", Path("/escaped")) if p.exists()]
    if escaped or Path("escaped").exists():
        counts["escaped"] += 1
    return {"reader": name, "inputs": tried, **counts, "examples": examples}


def peak_memory_mb():
    import resource  # POSIX only

    return resource.getrusage(resource.RUSAGE_SELF).ru_maxrss // 1024


def count_failures(result):
    """Count the inputs that were neither read nor clearly rejected, plus 1 for excess memory."""
    handled = result.get("read", 0) + result.get("refused", 0)
    return result["inputs"] - handled + result.get("excess_memory", 0)


def main():
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("readers", nargs="*", help=f"any of {', '.join(READERS)} (default: all)")
    parser.add_argument("--inputs", type=int, default=20000)
    parser.add_argument("--out", type=Path, help="output JSON file")
    parser.add_argument("--worker", action="store_true", help=argparse.SUPPRESS)
    options = parser.parse_args()
    if options.worker:
        import resource  # POSIX only

        import torch  # noqa: F401 - load it before measuring the address space

        used = int(Path("/proc/self/statm").read_text().split()[0]) * resource.getpagesize()
        resource.setrlimit(resource.RLIMIT_AS, (used + (4 << 30), resource.RLIM_INFINITY))
        logging.disable(logging.ERROR)
        before = peak_memory_mb()
        with tempfile.TemporaryDirectory() as folder:
            work = Path(folder) / "work"
            work.mkdir()
            result = fuzz(options.readers[0], options.inputs, work)
        result["peak_memory_mb"] = peak_memory_mb()
        if result["peak_memory_mb"] > before + 512:
            result["excess_memory"] = 1
            result["examples"]["excess_memory"] = (
                f"{before} MB before, {result['peak_memory_mb']} at most"
            )
        print(json.dumps(result))
        return
    results = []
    print(f"{'reader':12} {'inputs':>8} {'read':>8} {'refused':>8} {'failures':>8} {'peak MB':>8}")
    for name in options.readers or READERS:
        command = [sys.executable, __file__, name, "--worker", "--inputs", str(options.inputs)]
        process = subprocess.run(command, stdout=subprocess.PIPE, text=True, errors="replace")
        if process.returncode:
            print(f"{name:12} crashed with code {process.returncode}")
            results.append({"reader": name, "inputs": 0, "crashed": process.returncode})
            continue
        result = json.loads(process.stdout.splitlines()[-1])
        results.append(result)
        columns = [result.get(key, 0) for key in ("inputs", "read", "refused")]
        columns += [count_failures(result), result["peak_memory_mb"]]
        print(f"{name:12}", *(f"{value:8}" for value in columns), flush=True)
        for kind, example in result["examples"].items():
            print(f"    {result[kind]} x {kind}: {example}", flush=True)
    if options.out:
        options.out.write_text(json.dumps(results, indent=1))
    sys.exit(any(r.get("crashed") or count_failures(r) for r in results))


if __name__ == "__main__":
    main()
