"""The interface through which stages hand tasks to other processes and machines."""

import pickle
import traceback
from abc import ABC, abstractmethod
from collections.abc import Callable
from pathlib import Path
from typing import Any, TypeVar

from omni.runtime.memory import retain_freed_memory
from omni.runtime.signals import interruptible
from omni.runtime.threads import run_tasks, torch_threads

__all__ = ["Executor", "Result", "execute", "unpack_outcome"]

Result = TypeVar("Result")


class Executor(ABC):
    """Runs functions on machines that share the file system; see `omni.Cluster`.

    A stage calls `call` from `jobs` threads. Without an executor, it calls the function itself.

    Attributes:
        jobs: Number of tasks to run at once, which is known after `connect`.
        queued: Whether each task waits in a scheduler's queue, so that only long ones pay off.
    """

    jobs: int
    queued: bool

    @abstractmethod
    def connect(self, folder: Path, device: str) -> None:
        """Prepare for the tasks of the run in `folder`, whose setting `device` is given.

        Raises:
            OmniError: The machines are unreachable or lack the requested resources.
        """

    @abstractmethod
    def call(self, function: Callable[..., Result], *args: Any, gpu: bool = True) -> Result:
        """Return `function(*args)`, computed elsewhere. All of these must be picklable.

        Args:
            function: Function that can be repeated or resumed if its machine is lost.
            args: Its arguments.
            gpu: Whether the function can use a GPU.

        Raises:
            OmniError: The function raised it, or its job failed.
        """


def execute(threads: int, task: bytes) -> bytes:
    """Run the pickled `(function, args)` in a worker; return the input of `unpack_outcome`."""
    retain_freed_memory()
    try:
        with interruptible(), torch_threads(threads):
            function, args = pickle.loads(task)
            # As a task, it rounds exactly as it would in a thread of the caller.
            (result,) = run_tasks(lambda args: function(*args), [args], 1)
            return pickle.dumps((result, None))
    except (Exception, KeyboardInterrupt) as error:
        error.add_note(f"In a worker:\n{traceback.format_exc()}")
        return pickle.dumps((None, error))


def unpack_outcome(outcome: bytes) -> Any:
    """Return the result of the function that `execute` ran, or raise its exception."""
    result, error = pickle.loads(outcome)
    if error is not None:
        raise error
    return result
