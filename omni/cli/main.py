"""Dispatch commands and report failures as one-line messages."""

import atexit
import io
import logging
import os
import signal
import sys
from typing import NoReturn

from omni import __version__
from omni.cli.commands import find_command_groups, find_commands
from omni.cli.help import format_overview, suggest_name
from omni.cli.parsing import parse_options
from omni.cli.signatures import call_command
from omni.command import printing_results
from omni.errors import OmniError
from omni.runtime.memory import is_out_of_memory, retain_freed_memory
from omni.runtime.opencv import explain_opencv_errors
from omni.runtime.signals import interruptible

__all__ = ["main", "run_program"]


def run_program() -> None:
    """Call `main` as the whole of a process, which then ends without unloading its libraries.

    That would take PyTorch two seconds. All other exit handlers are registered later, so they run
    before this one.
    """
    has_succeeded = False

    def leave() -> None:
        if has_succeeded:
            logging.shutdown()
            for stream in filter(None, (sys.stdout, sys.stderr)):
                stream.flush()
            os._exit(0)

    atexit.register(leave)
    main()
    has_succeeded = True


def main(args: list[str] | None = None) -> None:
    """Run the `omni` command.

    Exits with code 2 on invalid input, and with 128 plus the signal number when interrupted.

    Args:
        args: Arguments without the program name. Defaults to `sys.argv[1:]`.
    """
    logging.basicConfig(format="%(message)s", stream=sys.stderr)
    logging.captureWarnings(True)  # The log is written above the progress bars.
    logging.getLogger("omni").setLevel(logging.INFO)  # Libraries stay at WARNING.
    # Keep idle OpenMP threads from spinning. This must be set before torch is imported.
    os.environ.setdefault("OMP_WAIT_POLICY", "PASSIVE")
    # Public calls limit BLAS to one thread, but can neither save starting its threads nor reach
    # Apple's Accelerate.
    os.environ |= {"OPENBLAS_NUM_THREADS": "1", "VECLIB_MAXIMUM_THREADS": "1"}
    # Run operations that Apple GPUs lack on the CPU. Torch also reads this on import.
    os.environ.setdefault("PYTORCH_ENABLE_MPS_FALLBACK", "1")
    if isinstance(sys.stdout, io.TextIOWrapper):
        # Pipes on Windows use a legacy code page that cannot encode every character.
        sys.stdout.reconfigure(errors="backslashreplace")
    try:
        with interruptible(), explain_opencv_errors(), printing_results():
            _dispatch(sys.argv[1:] if args is None else args)
    except OmniError as error:
        _exit_with_error(error, 2)
    except BrokenPipeError:  # The reader, such as `head`, has closed the pipe.
        os.dup2(os.open(os.devnull, os.O_WRONLY), sys.stdout.fileno())
        sys.exit(1)
    except OSError as error:
        _exit_with_error(
            f"{error.filename or 'a file'}: {error.strerror or error}; check that the disk is not "
            "full and the folder is writable, then run the same command again",
            2,
        )
    except KeyboardInterrupt as error:
        number = getattr(error, "number", signal.SIGINT)
        name = signal.Signals(number).name
        _exit_with_error(f"stopped by {name}; run the same command again to continue", 128 + number)
    except Exception as error:
        if not is_out_of_memory(error):
            raise
        _exit_with_error(
            "out of memory; lower data.resolution, model.window or output.chunk with --set, "
            "or free some memory, then run the same command again",
            2,
        )


def _dispatch(args: list[str]) -> None:
    """Parse the arguments and call the selected command, or print the requested help."""
    name, *options = args or ["--help"]
    if name in ("-h", "--help"):
        print(format_overview(find_command_groups()))
        sys.exit(0 if args else 2)
    if name == "--version":
        print(f"omni {__version__}")
        return
    commands = find_commands()
    if name not in commands:
        hint = suggest_name(name, commands, "omni ") or "see `omni --help`"
        raise OmniError(f"unknown command {name!r}: {hint}")
    values = parse_options(commands[name], options)
    from omni.runtime.progress import use_thread_lock  # the help does not wait for tqdm

    use_thread_lock()
    retain_freed_memory()
    call_command(commands[name], values)


def _exit_with_error(message: object, code: int) -> NoReturn:
    """Print a message on one line, replacing unprintable characters, and exit."""
    line = "".join(c if c.isprintable() else "?" for c in " ".join(str(message).split()))
    print(f"omni: {line}", file=sys.stderr)
    sys.exit(code)
