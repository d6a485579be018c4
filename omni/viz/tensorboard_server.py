"""TensorBoard: what a run writes while it works, and the server that shows it.

Event files live in RUN/tensorboard. Only built-in tabs are used (Scalars, Images, Text, Mesh), so
that any TensorBoard can show them, also a shared one.
"""

import contextlib
import errno
import io
import logging
import socket
import time
from pathlib import Path

from tensorboard import program

from omni.errors import OmniError
from omni.storage.layout import RunPaths
from omni.storage.lock import is_locked
from omni.viz.tensorboard_log import (
    has_event_files,
)

__all__ = ["serve_tensorboard"]


def serve_tensorboard(run: Path | str, port: int = 6006, host: str = "127.0.0.1") -> None:
    """Show a run, or a folder of several runs, in TensorBoard until Ctrl-C; prints the address.

    Args:
        run: a run folder, or a folder with runs somewhere below it.
        port: TCP port; 0 takes a free one.
        host: address to listen on; the default is reachable from this machine only.

    Raises:
        OmniError: no such folder, nothing to show in it, or the port cannot be used.
    """
    folder = _find_log_folder(Path(run))
    _check_address(host, port)
    # Its start-up chatter, on several loggers, would bury the address.
    logging.disable(logging.INFO)
    board = program.TensorBoard()
    board.configure(
        logdir=str(folder.resolve()),
        port=port,
        host=host,
        # By default 10 pictures are kept per tag: too few to see a fit develop.
        samples_per_plugin={"images": 100},
        # The Python loader fails on the Images tab of a run resumed before its last pictures.
        load_fast="auto",
    )
    # Where it can, TensorBoard takes its faster loader and prints how to disable it with a flag
    # that this command does not have.
    with contextlib.redirect_stderr(io.StringIO()):
        url = board.launch()
    print(f"TensorBoard shows {run} at {url} (Ctrl-C stops it)", flush=True)
    try:
        while True:
            time.sleep(1)  # no Ctrl-C ends a longer wait on Windows
    except KeyboardInterrupt:
        pass


def _check_address(host: str, port: int) -> None:
    """Bind and let go: TensorBoard itself ends the process on some addresses it cannot use."""
    try:
        family, *_, address = socket.getaddrinfo(host, port, type=socket.SOCK_STREAM)[0]
        socket.create_server((address[0], port), family=family).close()
    except (OSError, OverflowError) as error:
        if getattr(error, "errno", None) == errno.EADDRINUSE:
            raise OmniError(
                f"port {port} is in use (another TensorBoard?): choose another with --port, "
                "0 takes a free one"
            ) from None
        raise OmniError(
            f"TensorBoard cannot listen on {host} port {port} "
            f"({getattr(error, 'strerror', None) or error}): choose others with --host and --port"
        ) from None


def _find_log_folder(run: Path) -> Path:
    if not run.is_dir():
        raise OmniError(f"run folder {run} does not exist: make one with `omni optimize VIDEO`")
    folder = RunPaths(run).tensorboard
    folder = folder if folder.is_dir() else run
    if not has_event_files(folder) and is_locked(run):
        print(f"{run} is being preprocessed: waiting for its fit to begin", flush=True)
        while not has_event_files(run) and is_locked(run):
            time.sleep(1)
        return _find_log_folder(run)
    if not has_event_files(folder):
        raise OmniError(
            f"{run} holds no TensorBoard files, which a fit writes: `omni view {run}` shows its "
            "tracks without one"
        )
    return folder
