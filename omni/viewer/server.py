"""The standalone viewer server behind `omni view`."""

import logging
import webbrowser
from contextlib import suppress
from pathlib import Path

from werkzeug.serving import BaseWSGIServer, make_server

from omni.errors import OmniError
from omni.viewer.app import Application, trusted_hosts
from omni.viewer.discovery import find_runs

__all__ = ["serve"]


def serve(folder: Path, port: int, host: str, browser: bool) -> None:
    """Serve the viewer until interrupted.

    Args:
        folder: A run folder, or a folder that contains runs.
        port: Preferred port. A free port is used if this one is taken.
        host: Address to listen on. 127.0.0.1 accepts local connections only.
        browser: Open the viewer in the default browser.

    Raises:
        OmniError: If the folder contains no run, or the port or host is invalid.
    """
    if not 0 <= port <= 65535:
        raise OmniError(f"invalid --port {port}: use a number from 0 to 65535")
    if not folder.is_dir() or not find_runs(folder, limit=1):
        raise OmniError(f"no preprocessed run in {folder}: create one with `omni optimize VIDEO`")
    logging.getLogger("werkzeug").setLevel(logging.WARNING)  # do not log every request
    server = _bind_server(Application(folder, trusted_hosts(host)), host, port)
    url = f"http://{'127.0.0.1' if host == '0.0.0.0' else host}:{server.port}/"
    print(f"Viewing {folder} at {url} (press Ctrl-C to stop)", flush=True)
    if browser:
        webbrowser.open(url)
    with suppress(KeyboardInterrupt):
        server.serve_forever()


def _bind_server(application: Application, host: str, preferred_port: int) -> BaseWSGIServer:
    for port in (preferred_port, 0):
        with suppress(OSError, SystemExit):  # Werkzeug exits if the port is taken
            return make_server(host, port, application, threaded=True)
    raise OmniError(f"cannot listen on --host {host}: use 127.0.0.1 or an address of this machine")
