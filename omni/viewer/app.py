"""The WSGI application behind the page. It reads and writes inside of run folders only.

Those of READ only read; those of CHANGE write, and only for the page itself.
"""

import json
import socket
import threading
from collections.abc import Callable, Collection, Iterable
from ipaddress import ip_address
from pathlib import Path
from typing import Any
from urllib.parse import urlsplit

from werkzeug.exceptions import HTTPException
from werkzeug.wrappers import Request, Response

from omni.errors import OmniError
from omni.storage.layout import RunPaths

__all__ = ["ROUTES", "Application", "find_runs", "trusted_hosts"]

SCRIPTS = ("index.js", "layers.js")
READ = ("info", "frame", "tracks", "query", "explain", "moments", "export", "layer", "saved")
CHANGE = ("edit", "draw", "save")
ROUTES = (*SCRIPTS, "runs", *READ, *CHANGE)

_DEPTH = 4
"""Folders below the given one in which runs are looked for."""
_MOST_RUNS = 1000
_LONGEST = 1 << 26
"""Bytes of a request: a painted picture is one."""

_PAGE = b"""<!doctype html><html lang="en"><meta charset="utf-8">
<meta name="viewport" content="width=device-width"><title>omni: tracks</title>
<body><script type="module">import {render} from "./index.js"; render();</script></body></html>"""


def find_runs(folder: Path, most: int = _MOST_RUNS) -> dict[str, Path]:
    """Run folders by their name relative to a folder: it, those below it, or the one around it.

    `omni board RUN` shows the log folder inside of a run.
    """
    base = folder.resolve()
    if base.name == "tensorboard" and RunPaths(base.parent).manifest.is_file():
        base = base.parent
    found, level = {}, [base]
    for _ in range(_DEPTH):
        deeper = []
        for place in level:
            if RunPaths(place).manifest.is_file():
                found[place.relative_to(base).as_posix()] = place
                if len(found) == most:
                    return found
                continue
            try:
                deeper += sorted(p for p in place.iterdir() if p.is_dir() and not p.is_symlink())
            except OSError:
                continue
        level = deeper[:_MOST_RUNS]
    return {name if name != "." else base.name: place for name, place in found.items()}


def trusted_hosts(host: str) -> set[str] | None:
    """Return the Host names of a server that listens on `host`; None (any) unless it is local."""
    return {"localhost", "127.0.0.1", "::1", host.lower()} if _is_loopback(host) else None


def _is_loopback(host: str) -> bool:
    """Whether an address or a name is reached from this machine only."""
    try:
        return ip_address(socket.getaddrinfo(host, None)[0][4][0]).is_loopback
    except OSError:  # unknown: listening there fails, too
        return False


class Application:
    """Answers the page's requests.

    Args:
        folder: a run folder, or one with runs below it.
        hosts: names of this server, without ports; requests to others are refused. None: any name.
        read_anywhere: Apply `hosts` only to changes, so that a proxy can display the page.
    """

    def __init__(
        self, folder: Path, hosts: Collection[str] | None = None, read_anywhere: bool = False
    ):
        self._read_anywhere = read_anywhere
        self._folder, self._hosts, self._lock = folder, hosts, threading.Lock()
        self._runs: dict[tuple, Any] = {}

    def __call__(self, environ: dict, start_response: Callable) -> Iterable[bytes]:
        """The WSGI entry."""
        request = Request(environ)
        request.max_content_length = _LONGEST
        try:
            response = self._respond(request)
        except (OmniError, ValueError, KeyError) as error:
            text = str(error) if isinstance(error, OmniError) else "the request is malformed"
            response = _json({"error": text}, 400)
        except HTTPException as error:
            response = _json({"error": error.description}, error.code or 400)
        response.headers["X-Content-Type-Options"] = "nosniff"
        response.headers["Cache-Control"] = "no-store"
        return response(environ, start_response)

    def _respond(self, request: Request) -> Response:
        # A hostile site can let its own name point to this machine (DNS rebinding): the browser
        # then takes the page for a part of that site.
        trusted = self._hosts is None or urlsplit(f"//{request.host}").hostname in self._hosts
        route = request.path.rstrip("/").rpartition("/")[2]
        if not trusted and (route in CHANGE or not self._read_anywhere):
            return _json({"error": "open the page as localhost, or serve it with --host"}, 403)
        if route in SCRIPTS:
            script = Path(__file__).with_name(route).read_bytes()
            return Response(script, content_type="text/javascript; charset=utf-8")
        if route in ("", "index.html"):
            return Response(_PAGE, content_type="text/html; charset=utf-8")
        if route not in ROUTES:
            return _json({"error": "there is no such page"}, 404)
        runs = find_runs(self._folder)
        if route == "runs":
            return _json({"runs": list(runs)})
        if (name := request.args["run"]) not in runs:
            raise OmniError(f"there is no run {name!r:.100}")
        with self._lock:  # one read-out at a time: it uses the cores by itself
            answers = self._answers(runs[name])
            if route in CHANGE:
                if not _is_own(request):
                    return _json({"error": "only this page may change a run"}, 403)
                return _json(self._change(route, request, answers))
            return self._read(route, request, answers)

    def _answers(self, folder: Path) -> Any:
        from omni.viewer.api import Answers

        # Preprocessing may have put other frames into the run since it was opened.
        files = RunPaths(folder).manifest, RunPaths(folder).plate
        state = folder, *(file.stat().st_mtime_ns if file.is_file() else 0 for file in files)
        if state not in self._runs:
            self._runs.clear()  # one at a time: a run takes some gigabytes
            self._runs[state] = Answers(folder)
        return self._runs[state]

    def _change(self, route: str, request: Request, answers: Any) -> Any:
        if route == "draw":
            kind = request.args["kind"]
            if kind not in ("paint", "mask"):
                raise ValueError("no such picture")
            return answers.draw(kind, int(request.args["frame"]), request.get_data())
        change = json.loads(request.get_data())
        return answers.edit(change) if route == "edit" else answers.save(change)

    def _read(self, route: str, request: Request, answers: Any) -> Response:
        if route == "info":
            return _json(answers.info())
        if route == "frame":
            picture = answers.frame(int(request.args["frame"]))
            return Response(picture, content_type="image/jpeg")
        if route == "tracks":
            return _binary(answers.tracks(request.args["source"]))
        if route == "saved":
            return _json(answers.saved(request.args["kind"]))
        if route == "layer":
            fine = request.args.get("fine") == "1"
            kind = "paint" if request.args["kind"] == "paint" else "mask"
            picture, better = answers.layer(kind, int(request.args["frame"]), fine)
            headers = {"X-Better": str(int(better))}
            return Response(picture, content_type="image/png", headers=headers)
        points = [[float(v) for v in part.split(",")] for part in request.args["points"].split(";")]
        if route == "query":
            return _binary(answers.query(points))
        if route == "explain":
            return _json(answers.explain(points[0]))
        if route == "moments":
            return Response(answers.moments(points[0]), content_type="image/jpeg")
        name, data = answers.export(points, request.args["format"])
        headers = {"Content-Disposition": f'attachment; filename="{name}"'}
        return Response(data, content_type="application/octet-stream", headers=headers)


def _is_own(request: Request) -> bool:
    """Whether a change comes from the page itself, and not from another one in the same browser."""
    origin = request.headers.get("Origin", "")
    return (
        request.method == "POST"
        and request.mimetype in ("application/json", "image/png")
        and origin.partition("://")[2] == request.host
    )


def _json(values: Any, status: int = 200) -> Response:
    return Response(json.dumps(values), status, content_type="application/json")


def _binary(data: bytes) -> Response:
    return Response(data, content_type="application/octet-stream")
