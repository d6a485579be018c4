"""Launch a TensorBoard server for one or more runs."""

import base64
import contextlib
import errno
import io
import logging
import socket
import time
import zipfile
from pathlib import Path

from tensorboard import assets, program

from omni.errors import OmniError
from omni.storage.lock import is_locked
from omni.viz.poster import read_poster
from omni.viz.tensorboard_log import has_event_files

__all__ = ["serve_tensorboard"]

_POSTER_HTML = b"""
<style>
  #omni_tracks { position: fixed; inset: 25vh 0 auto; width: 78vw; height: 69vh; }
  #omni_tracks { object-fit: contain; pointer-events: none; }
  #omni_tracks:not(:target) { display: none; }
</style>
<img id="omni_tracks" alt="" src="data:image/jpeg;base64,%b">
"""
"""An image that shows only at the address of the Tracks tab, about where the tab will draw it."""


def serve_tensorboard(run: Path | str, port: int = 6006, host: str = "127.0.0.1") -> None:
    """Start TensorBoard, print the URL of its Tracks tab, and block until Ctrl-C.

    Args:
        run: Run folder, or a folder that contains runs.
        port: TCP port. 0 selects a free port.
        host: Address to listen on. The default accepts local connections only.

    Raises:
        OmniError: The folder has no event files, or the address is unavailable.
    """
    folder = Path(run)
    _wait_for_event_files(folder)
    _check_address(host, port)
    # Silence the startup messages, which would bury the URL.
    logging.disable(logging.INFO)
    with contextlib.suppress(KeyboardInterrupt):
        url = f"{_launch(folder.resolve(), _pack_web_files(folder), host, port)}#omni_tracks"
        print(f"Serving TensorBoard for {run} at {url} (press Ctrl-C to stop)", flush=True)
        while True:
            time.sleep(1)  # Ctrl-C cannot interrupt an indefinite wait on Windows


def _pack_web_files(folder: Path) -> bytes:
    """Return TensorBoard's web files as a zip archive, with the first frame of a run on its page.

    Its scripts take seconds to start, during which the page would be blank.
    """
    try:
        poster = _POSTER_HTML % base64.b64encode(read_poster(folder))
    except OmniError:  # a folder of runs
        poster = b""

    packed = io.BytesIO()
    with (
        assets.get_default_assets_zip_provider()() as file,
        zipfile.ZipFile(file) as original,
        zipfile.ZipFile(packed, "w") as copy,
    ):
        for name in original.namelist():
            content = original.read(name)
            if name == "index.html":
                content = content.replace(b"<body>", b"<body>" + poster, 1)
            copy.writestr(name, content)
    return packed.getvalue()


def _launch(logs: Path, web_files: bytes, host: str, port: int) -> str:
    """Start TensorBoard in a thread, and return its URL."""
    board = program.TensorBoard(assets_zip_provider=lambda: io.BytesIO(web_files))
    board.configure(
        logdir=str(logs),
        port=port,
        host=host,
        # The default of 10 images per tag is too few to follow training.
        samples_per_plugin={"images": 100},
        # The Python loader fails on the Images tab of a run resumed before its last images.
        load_fast="auto",
    )
    # Hide TensorBoard's notice about its fast loader, which mentions a flag
    # that this command does not have.
    with contextlib.redirect_stderr(io.StringIO()):
        return str(board.launch())


def _check_address(host: str, port: int) -> None:
    """Check that the address can be bound, because TensorBoard may exit the process otherwise."""
    try:
        family, *_, address = socket.getaddrinfo(host, port, type=socket.SOCK_STREAM)[0]
        socket.create_server((address[0], port), family=family).close()
    except (OSError, OverflowError) as error:
        if getattr(error, "errno", None) == errno.EADDRINUSE:
            raise OmniError(
                f"port {port} is in use: choose another with --port, or use --port 0 for any "
                "free port"
            ) from None
        raise OmniError(
            f"TensorBoard cannot listen on {host} port {port} "
            f"({getattr(error, 'strerror', None) or error}): check --host and --port"
        ) from None


def _wait_for_event_files(run: Path) -> None:
    """Check that a folder has event files, waiting for them while the run is being processed."""
    if is_locked(run) and not has_event_files(run):
        print(f"{run} is being preprocessed: waiting for its fit to begin", flush=True)
        while not has_event_files(run) and is_locked(run):
            time.sleep(1)
    if not has_event_files(run):
        raise OmniError(
            f"{run} contains no TensorBoard files: run `omni fit` to create them, or view "
            f"the tracks with `omni view {run}`"
        )
