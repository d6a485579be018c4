"""The viewer's WSGI application: routing, static files and request security."""

import json
import socket
import threading
from collections.abc import Callable, Collection, Iterable
from ipaddress import ip_address
from pathlib import Path
from typing import TYPE_CHECKING, Any
from urllib.parse import urlsplit

from werkzeug.exceptions import HTTPException
from werkzeug.wrappers import Request, Response

from omni.errors import OmniError
from omni.storage.layout import RunPaths

if TYPE_CHECKING:
    from omni.viewer.api import LayerKind, RunApi

__all__ = ["ROUTES", "Application", "find_runs", "trusted_hosts"]

# Not taken from `mimetypes`, which can report JavaScript as plain text on Windows.
_MIME_TYPES = {".html": "text/html", ".css": "text/css", ".js": "text/javascript"}
_STATIC_FILES = {
    path.name: path
    for path in Path(__file__).with_name("static").iterdir()
    if path.suffix in _MIME_TYPES
}
_READ_ROUTES = (
    "info",
    "frame",
    "tracks",
    "query",
    "explain",
    "key_frames",
    "export",
    "layer",
    "save_status",
)
_WRITE_ROUTES = ("edit", "draw", "select", "save")
ROUTES = (*_STATIC_FILES, "markup", "runs", *_READ_ROUTES, *_WRITE_ROUTES)

_MAX_SEARCH_DEPTH = 4
_MAX_RUNS = 1000
_MAX_REQUEST_BYTES = 64 * 2**20


def find_runs(folder: Path, limit: int = _MAX_RUNS) -> dict[str, Path]:
    """Find run folders by breadth-first search.

    Args:
        folder: A run folder, its `tensorboard` subfolder, or a folder that contains runs.
        limit: Maximum number of runs to return.

    Returns:
        Absolute run folders by display name, which is their path relative to `folder`.
    """
    root = folder.resolve()
    if root.name == "tensorboard" and _is_run(root.parent):
        root = root.parent
    if _is_run(root):
        return {root.name: root}
    runs, level = {}, [root]
    for _ in range(_MAX_SEARCH_DEPTH):
        next_level = []
        for path in level:
            if not _is_run(path):
                next_level += _list_subfolders(path)
                continue
            runs[path.relative_to(root).as_posix()] = path
            if len(runs) == limit:
                return runs
        level = next_level[:_MAX_RUNS]
    return runs


def _is_run(folder: Path) -> bool:
    return RunPaths(folder).manifest.is_file()


def _list_subfolders(folder: Path) -> list[Path]:
    try:
        return sorted(path for path in folder.iterdir() if path.is_dir() and not path.is_symlink())
    except OSError:
        return []


def trusted_hosts(host: str) -> set[str] | None:
    """Return the Host headers to accept on a loopback `host`, or None (any) on other hosts."""
    return {"localhost", "127.0.0.1", "::1", host.lower()} if _is_loopback(host) else None


def _is_loopback(host: str) -> bool:
    try:
        return ip_address(socket.getaddrinfo(host, None)[0][4][0]).is_loopback
    except OSError:  # the server cannot bind to an unknown host either
        return False


class Application:
    """WSGI application that serves the viewer.

    Args:
        folder: A run folder, or a folder that contains runs.
        hosts: Accepted host names, without ports. None accepts any name.
        read_anywhere: Apply `hosts` only to writes, so that a proxy can display the viewer.
    """

    def __init__(
        self, folder: Path, hosts: Collection[str] | None = None, read_anywhere: bool = False
    ):
        self._folder = folder
        self._hosts = hosts
        self._read_anywhere = read_anywhere
        self._lock = threading.Lock()
        self._open_runs: dict[tuple, RunApi] = {}

    def __call__(self, environ: dict, start_response: Callable) -> Iterable[bytes]:
        """Handle a request, reporting errors as JSON."""
        request = Request(environ)
        request.max_content_length = _MAX_REQUEST_BYTES
        try:
            response = self._dispatch(request)
        except OmniError as error:
            response = _error_response(str(error), 400)
        except (ValueError, KeyError):
            response = _error_response("malformed request: reload the viewer", 400)
        except HTTPException as error:
            response = _error_response(str(error.description), error.code or 400)
        response.headers["X-Content-Type-Options"] = "nosniff"
        response.headers["Cache-Control"] = "no-store"
        return response(environ, start_response)

    def _dispatch(self, request: Request) -> Response:
        route = request.path.rstrip("/").rpartition("/")[2] or "index.html"
        # Prevent DNS rebinding, in which a hostile site points its own name at this machine.
        trusted = self._hosts is None or urlsplit(f"//{request.host}").hostname in self._hosts
        if not trusted and (route in _WRITE_ROUTES or not self._read_anywhere):
            message = "untrusted host name: open the viewer as localhost, or start it with --host"
            return _error_response(message, 403)
        if route not in ROUTES:
            return _error_response("page not found", 404)
        if route == "markup":  # as plain text, since TensorBoard restricts HTML from plugins
            return Response(_STATIC_FILES["index.html"].read_bytes(), mimetype="text/plain")
        if path := _STATIC_FILES.get(route):
            return Response(path.read_bytes(), mimetype=_MIME_TYPES[path.suffix])
        runs = find_runs(self._folder)
        if route == "runs":
            return _json_response({"runs": list(runs)})
        if (name := request.args["run"]) not in runs:
            raise OmniError(f"unknown run {name!r:.100}: reload the viewer to update the run list")
        if route in _WRITE_ROUTES and not _is_same_origin_post(request):
            return _error_response("only the viewer's own page may change a run", 403)
        with self._lock:  # a single request already uses all cores
            handle = _handle_write if route in _WRITE_ROUTES else _handle_read
            return handle(route, request, self._open_run(runs[name]))

    def _open_run(self, folder: Path) -> "RunApi":
        """Return the cached run, reopening it if preprocessing has replaced its frames."""
        from omni.viewer.api import RunApi  # imports torch, which would slow TensorBoard's start

        files = RunPaths(folder).manifest, RunPaths(folder).plate
        key = folder, *(file.stat().st_mtime_ns if file.is_file() else 0 for file in files)
        if key not in self._open_runs:
            self._open_runs.clear()  # an open run can take gigabytes of memory
            self._open_runs[key] = RunApi(folder)
        return self._open_runs[key]


def _handle_write(route: str, request: Request, api: "RunApi") -> Response:
    body = request.get_data()
    if route == "draw":
        frame = int(request.args["frame"])
        return _json_response(api.store_layer(_parse_layer_kind(request), frame, body))
    if route == "select":
        label, remove = int(request.args["label"]), request.args.get("remove") == "1"
        return _json_response(api.select_object(str(json.loads(body)), label, remove))
    if route == "edit":
        return _json_response(api.apply_change(json.loads(body)))
    return _json_response(api.start_save(json.loads(body)))


def _handle_read(route: str, request: Request, api: "RunApi") -> Response:
    args = request.args
    if route == "info":
        return _json_response(api.info())
    if route == "frame":
        return Response(api.frames.get_jpeg(int(args["frame"])), mimetype="image/jpeg")
    if route == "tracks":
        return _binary_response(api.load_tracks(args["source"]))
    if route == "save_status":
        return _json_response(api.poll_save(args["kind"]))
    if route == "layer":
        preview = args.get("preview") == "1"
        png, provisional = api.render_layer(_parse_layer_kind(request), int(args["frame"]), preview)
        return Response(png, mimetype="image/png", headers={"X-Provisional": str(int(provisional))})
    points = [[float(value) for value in point.split(",")] for point in args["points"].split(";")]
    if route == "query":
        return _binary_response(api.track_points(points))
    if route == "explain":
        return _json_response(api.explain(points[0]))
    if route == "key_frames":
        return Response(api.render_key_frames(points[0]), mimetype="image/jpeg")
    name, content = api.export_tracks(points, args["format"])
    response = _binary_response(content)
    response.headers["Content-Disposition"] = f'attachment; filename="{name}"'
    return response


def _parse_layer_kind(request: Request) -> "LayerKind":
    kind = request.args["kind"]
    if kind not in ("paint", "mask"):
        raise OmniError(f"invalid layer kind {kind!r:.40}: use paint or mask")
    return "paint" if kind == "paint" else "mask"


def _is_same_origin_post(request: Request) -> bool:
    """Check that a write comes from the viewer, to prevent cross-site request forgery."""
    origin = request.headers.get("Origin", "")
    return (
        request.method == "POST"
        and request.mimetype in ("application/json", "image/png")
        and origin.partition("://")[2] == request.host
    )


def _json_response(value: Any, status: int = 200) -> Response:
    return Response(json.dumps(value), status, mimetype="application/json")


def _error_response(message: str, status: int) -> Response:
    return _json_response({"error": message}, status)


def _binary_response(content: bytes) -> Response:
    return Response(content, mimetype="application/octet-stream")
