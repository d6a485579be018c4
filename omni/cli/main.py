"""`omni COMMAND ...`: parse, call, print. One clear sentence and exit code 2 on bad input."""

import io
import logging
import os
import signal
import sys
from collections.abc import Callable

import tyro

from omni import __version__
from omni.cli import batch, benchmark, runs, setup
from omni.cli.repeats import merge_repeated_options
from omni.errors import OmniError
from omni.runtime.memory import is_out_of_memory
from omni.runtime.signals import interruptible

__all__ = ["COMMANDS", "COMMAND_GROUPS", "main"]

COMMAND_GROUPS: dict[str, tuple[Callable[..., None], ...]] = {
    "Track": (runs.optimize, runs.track, runs.preprocess, runs.fit, batch.batch),
    "View and correct": (runs.view, runs.visualize, runs.board, runs.explain, runs.edit),
    "Export": (runs.export, runs.convert),
    "Edit video": (runs.paint, runs.inpaint, runs.propagate, runs.stabilize),
    "Measure": (runs.measure, runs.points),
    "Evaluate": (runs.evaluate, runs.baseline, benchmark.benchmark),
    "Set up": (setup.config, setup.weights, setup.doctor),
}
"""Commands by purpose, in the order of `omni --help`.

The docstring of a command has a summary, an optional description, `Args:`, and finally `Examples:`
with one shell command per line.
"""

COMMANDS = {command.__name__: command for group in COMMAND_GROUPS.values() for command in group}
"""Commands by name."""


def main(args: list[str] | None = None) -> None:
    """Entry point of the `omni` command."""
    logging.basicConfig(format="%(message)s", stream=sys.stderr)
    logging.getLogger("omni").setLevel(logging.INFO)  # and not every request of a library
    # Threads that wait must not keep those of other programs from working. Read as torch is loaded.
    os.environ.setdefault("OMP_WAIT_POLICY", "PASSIVE")
    if isinstance(sys.stdout, io.TextIOWrapper):
        # As standard error is: where Windows writes to a pipe, it has a few hundred characters.
        sys.stdout.reconfigure(errors="backslashreplace")
    args = sys.argv[1:] if args is None else args
    if args == ["--version"]:
        print(f"omni {__version__}")
        return
    try:
        if args and args[0] in COMMANDS:
            args = merge_repeated_options(COMMANDS[args[0]], args)
        with interruptible():
            tyro.extras.subcommand_cli_from_dict(
                COMMANDS,
                prog="omni",
                description="Dense long-range motion of one video.",
                args=args,
            )
    except OmniError as error:
        _leave(error, 2)
    except BrokenPipeError:  # whoever read the output, such as `head`, has enough
        os.dup2(os.open(os.devnull, os.O_WRONLY), sys.stdout.fileno())
        sys.exit(1)
    except OSError as error:
        _leave(
            f"{error.filename or 'a file'}: {error.strerror or error}; see that the disk is not "
            "full and the folder can be written, then run the same command again",
            2,
        )
    except KeyboardInterrupt as error:
        number = getattr(error, "number", signal.SIGINT)
        name = signal.Signals(number).name
        _leave(f"stopped by {name}; run the same command again to continue", 128 + number)
    except Exception as error:
        if not is_out_of_memory(error):
            raise
        _leave(
            "out of memory; lower data.resolution, model.hidden or output.chunk, or use a "
            "machine with more, then run the same command again",
            2,
        )


def _leave(message: object, code: int) -> None:
    """Print one line, whatever bytes a file name contains, and exit."""
    line = "".join(c if c.isprintable() else "?" for c in " ".join(str(message).split()))
    print(f"omni: {line}", file=sys.stderr)
    sys.exit(code)
