"""The page without TensorBoard: `omni view RUN`."""

import logging
import webbrowser
from pathlib import Path

from werkzeug.serving import make_server

from omni.errors import OmniError
from omni.viewer.app import Application, find_runs, trusted_hosts

__all__ = ["serve"]


def serve(folder: Path, port: int, host: str, browser: bool) -> None:
    """Serve the page until Ctrl-C.

    Args:
        folder: a run folder, or one with runs below it.
        port: to listen on; another one where it is in use.
        host: address to listen on; 127.0.0.1 is reached from this machine only.
        browser: whether to open the page.

    Raises:
        OmniError: no such folder, no run in it, or nothing can listen there.
    """
    if not 0 <= port <= 65535:
        raise OmniError(f"invalid --port {port}: use a number from 0 to 65535")
    if not folder.is_dir() or not find_runs(folder, 1):
        raise OmniError(f"{folder} holds no preprocessed run: make one with `omni optimize VIDEO`")
    application = Application(folder, trusted_hosts(host))
    logging.getLogger("werkzeug").setLevel(logging.WARNING)  # no line for each picture of the page
    server = None
    for wanted in (port, 0):
        try:
            server = make_server(host, wanted, application, threaded=True)
            break
        except (OSError, SystemExit, OverflowError):
            continue
    if server is None:
        raise OmniError(f"nothing can listen on {host}: choose another --host")
    shown = "127.0.0.1" if host == "0.0.0.0" else host
    print(f"tracks of {folder} at http://{shown}:{server.port}/ (Ctrl-C stops it)", flush=True)
    if browser:
        webbrowser.open(f"http://{shown}:{server.port}/")
    try:
        server.serve_forever()
    except KeyboardInterrupt:
        pass
