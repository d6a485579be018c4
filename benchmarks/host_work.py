"""Measure how much of the work of `omni optimize` stays on the host when there is a GPU.

    python benchmarks/host_work.py VIDEO --set data.stop=6 -o host_work.json

No GPU is needed: the run uses the simulated CUDA device of the tests, which executes every
operation on the CPU. Work is CPU time. Device work is the time inside torch operations whose result
is on the device. Host work is the rest of the process's time, less the simulator's bookkeeping.
Importing the libraries is not counted; loading weights is, and so is compiling uncached kernels.

This is a share of work, not of time on a real GPU, which would finish its part far sooner.
"""

import argparse
import ctypes
import importlib
import platform
import sys
import tempfile
import threading
import time
from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, contextmanager
from pathlib import Path
from unittest.mock import patch

from record import format_markdown, write_record

from omni.config import load_config
from omni.errors import OmniError
from omni.pipeline import optimize
from omni.pipeline.motion import fitting
from omni.pipeline.optimize import preprocess_video
from omni.pipeline.outputs import previews, track_files
from omni.pipeline.stages import appearance, consistency, descriptors, flow, objects, optimization
from omni.runtime.threads import torch_threads
from omni.storage.store import Store

sys.path.append(str(Path(__file__).resolve().parents[1] / "tests" / "simulated"))
import devices

STAGES = {
    "descriptors": (descriptors, "_write_descriptors"),
    "flow": (flow, "write_flow"),
    "consistency": (consistency, "write_consistency"),
    "chaining": (consistency, "write_chained"),
    "surfaces": (objects, "write_surface_labels"),
    "segmentation": (objects, "write_object_labels"),
    "appearance": (appearance, "_write_appearance"),
    "long tracks": (optimization, "compute_long_tracks"),
    "fit": (fitting, "fit_field"),
    "export": (track_files, "_write_tracks"),
    "previews": (previews, "write_overlay"),
    "field video": (previews, "write_field_video"),
    "whole run": (optimize, "run_stages"),
}
"""The function that performs each stage. Flow and consistency include those of the cutouts."""

PAIR_STAGES = ("flow", "consistency", "chaining")
"""Stages whose work is proportional to the number of frame pairs."""


class WorkMeter:
    """Attributes CPU time to the host, the simulated device and the simulator.

    Attributes:
        stages: Host and device seconds by stage.
    """

    def __init__(self) -> None:
        self.stages: dict[str, Counter] = {}
        self._seconds, self._thread, self._lock = Counter(), threading.local(), threading.Lock()

    @contextmanager
    def attach(self) -> Iterator[None]:
        """Observe the simulator within the block."""
        on_device, on_host = (self._charge(k)(devices.execute) for k in ("device", "host"))
        with (
            patch.object(
                devices, "execute", lambda *a: (on_host if a[-1] is None else on_device)(*a)
            ),
            patch.object(devices, "_dispatch", self._charge("simulator")(devices._dispatch)),
            patch.object(devices.Graph, "replay", self._charge("simulator")(devices.Graph.replay)),
        ):
            yield

    @contextmanager
    def measure(self, stage: str) -> Iterator[None]:
        """Add the work of the block to a stage."""
        start, before = time.process_time(), self._seconds.copy()
        yield
        spent = self._seconds - before
        host = time.process_time() - start - spent["device"] - spent["simulator"]
        self.stages.setdefault(stage, Counter()).update(host=host, device=spent["device"])

    def _charge(self, account: str) -> Callable:
        """Return a decorator that moves a call's time from the caller's account to `account`."""

        @contextmanager
        def charge() -> Iterator[None]:
            outer = getattr(self._thread, "account", "host")
            self._thread.account, start = account, time.thread_time()
            try:
                yield
            finally:
                self._thread.account, elapsed = outer, time.thread_time() - start
                with self._lock:
                    self._seconds[account] += elapsed
                    self._seconds[outer] -= elapsed

        return charge()


def keep_freed_memory() -> None:
    """Make glibc keep freed memory, as PyTorch does on a GPU.

    Otherwise, unmapping the pages of each large simulated tensor would count as host work.
    """
    if platform.libc_ver()[0] == "glibc":
        trim_threshold, mmap_max, arena_max = -1, -4, -8  # see mallopt(3)
        for option, value in ((trim_threshold, -1), (mmap_max, 0), (arena_max, 1)):
            ctypes.CDLL(None).mallopt(option, value)


def main(arguments: Sequence[str] | None = None) -> None:
    """Run the pipeline on the simulated device, print the table and write the results."""
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("video", type=Path, help="a short clip")
    parser.add_argument("--config", default="cpu", help="preset or YAML file")
    parser.add_argument("--set", action="append", default=[], metavar="KEY=VALUE")
    parser.add_argument("--preprocess", action="store_true", help="stop before the fit")
    parser.add_argument("-o", "--out", type=Path, help="JSON to write")
    options, meter = parser.parse_args(arguments), WorkMeter()
    keep_freed_memory()
    importlib.import_module("transformers.modeling_utils")
    settings = [*options.set, "device=cuda", "threads=1", "flow.workers=1"]
    with ExitStack() as stack, torch_threads(1), devices.simulated(), meter.attach():
        for stage, (owner, name) in STAGES.items():
            stack.enter_context(
                patch.object(owner, name, meter.measure(stage)(getattr(owner, name)))
            )
        folder = Path(stack.enter_context(tempfile.TemporaryDirectory(ignore_cleanup_errors=True)))
        folder /= "run"
        if options.preprocess:
            preprocess_video(options.video, folder, config=load_config(options.config, settings))
        else:
            optimize.optimize(options.video, folder, config=options.config, overrides=settings)
        store = Store.open(folder)
        provider, pairs = store.meta("flow")["provider"], len(store.pairs)
    rows = [
        {
            "stage": stage,
            "host_seconds": round(work["host"], 1),
            "device_seconds": round(work["device"], 1),
            "host_percent": round(100 * work["host"] / max(work.total(), 1e-9)),
        }
        for stage, work in meter.stages.items()
    ]
    print(format_markdown(list(rows[0]), [list(row.values()) for row in rows]))
    pair_work = [work for stage, work in meter.stages.items() if stage in PAIR_STAGES]
    per_pair = round(sum(work["host"] for work in pair_work) / pairs, 3)
    print(f"\n{pairs} frame pairs, {per_pair} host seconds each")
    if options.out:
        write_record(
            options.out, flow=provider, pairs=pairs, host_seconds_per_pair=per_pair, results=rows
        )


if __name__ == "__main__":
    try:
        main()
    except OmniError as error:
        sys.exit(f"host_work: {error}")
