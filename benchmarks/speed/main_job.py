"""Time the main job on a real clip, in turn with another checkout, a peer, and on two cores."""

import shlex
import shutil
import sys
from collections.abc import Callable, Mapping
from functools import partial
from pathlib import Path

from benchmarks.speed.cases import MAIN_CASE
from benchmarks.speed.timing import Checkout, Cost, Outcome, run_process
from omni.errors import OmniError

__all__ = ["alternate", "count_frames", "time_main_job", "time_peer"]


def alternate(jobs: Mapping[str, Callable[[], Cost]], rounds: int) -> dict[str, list[Cost]]:
    """Run each job once per round, so that a change of the machine's speed affects all alike."""
    costs: dict[str, list[Cost]] = {name: [] for name in jobs}
    for _ in range(rounds):
        for name, job in jobs.items():
            costs[name].append(cost := job())
            print(f"{name}: {cost.cpu:.1f} CPU s, {cost.wall:.1f} s", file=sys.stderr, flush=True)
    return costs


def time_main_job(checkout: Checkout, clip: Path, folder: Path, cores: int) -> Cost:
    """Return the cost of the whole command, which starts from nothing in `folder`."""
    return checkout.run_warm(partial(_run_main_job, checkout, clip, folder, cores)).cost


def _run_main_job(checkout: Checkout, clip: Path, folder: Path, cores: int) -> Outcome:
    shutil.rmtree(folder, ignore_errors=True)
    folder.mkdir(parents=True)
    line = MAIN_CASE.command.format(video=shlex.quote(str(clip.absolute())))
    return checkout.run_omni(line, folder, cores)


def count_frames(clip: Path) -> int:
    """Count the frames of a video, or raise `OmniError` if it is unreadable."""
    from omni.io.video.media import open_media  # far smaller than the main job

    return len(open_media(clip, 0))


def time_peer(command: str) -> Cost:
    """Run a peer on one core. Its output must end with its seconds for the clip, without start-up.

    Raises:
        OmniError: It fails, or prints no such number.
    """
    try:
        outcome = run_process(shlex.split(command), Path.cwd(), 1, {"OMP_NUM_THREADS": "1"})
    except OSError as error:
        raise OmniError(f"the peer does not start ({error}): check --peer") from None
    try:
        seconds = float(outcome.output.split()[-1])
    except IndexError, ValueError:
        seconds = 0.0
    if not 0 < seconds < float("inf"):
        raise OmniError(f"the peer's output ends with {outcome.output[-40:]!r}: print its seconds")
    return Cost(seconds, seconds, outcome.cost.megabytes)
