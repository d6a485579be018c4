"""The viewer's WSGI application: routing, static files and request security."""

import json
import socket
import threading
from collections.abc import Callable, Collection, Iterable, Iterator
from contextlib import contextmanager
from functools import partial
from ipaddress import ip_address
from pathlib import Path
from typing import TYPE_CHECKING, Any
from urllib.parse import urlsplit

from werkzeug.exceptions import HTTPException, ServiceUnavailable
from werkzeug.wrappers import Request, Response

from omni.errors import OmniError
from omni.storage.layout import RunPaths
from omni.storage.lock import is_locked
from omni.viewer.discovery import find_runs
from omni.viewer.freshness import (
    FramesChangedError,
    check_frames_id,
    describe_changes,
    has_grown,
    read_frames_id,
)
from omni.viewer.messages import collect_warnings
from omni.viz.poster import read_poster

if TYPE_CHECKING:
    from omni.viewer.api import RunApi
    from omni.viewer.renderers import LayerKind

__all__ = ["ROUTES", "Application", "trusted_hosts"]

# Not taken from `mimetypes`, which can report JavaScript as plain text on Windows.
_MIME_TYPES = {".html": "text/html", ".css": "text/css", ".js": "text/javascript"}
"""Content types of the static files, by extension."""
_STATIC_FILES = {
    path.name: path
    for path in Path(__file__).with_name("static").iterdir()
    if path.suffix in _MIME_TYPES
}
"""Paths of the viewer's HTML, style sheets and scripts, by route."""
_READ_ROUTES = (
    "info",
    "frame",
    "tracks",
    "listed",
    "imported",
    "query",
    "explain",
    "contact_sheet",
    "export",
    "layer",
    "save_status",
)
"""Routes that query a run."""
_WRITE_ROUTES = ("edit", "draw", "select", "save", "objects")
"""Routes that write files, and are only open to trusted requests."""
ROUTES = (*_STATIC_FILES, "markup", "runs", "poster", "changes", *_READ_ROUTES, *_WRITE_ROUTES)
"""All routes that the viewer serves."""

_MAX_REQUEST_BYTES = 64 * 2**20
"""Size limit of the body of a request."""

_MAX_OPEN_RUNS = 2
"""Enough for a comparison. An open run can take gigabytes of memory."""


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

    A page sends the `framesId` of `info` as `frames_id`, which a write or an export requires. Once
    the run has other frames, such a request gets status 409. The header `X-Warnings` of a response
    holds JSON with the warnings of the `request`, and the lasting ones of its `run` if it was read.

    Args:
        runs: A run folder, a folder that contains runs, or a function that returns the current run
            folders by name. No other run is served.
        hosts: Accepted host names, without ports. None accepts any name.
        read_anywhere: Apply `hosts` only to writes, so that a proxy can display the viewer.
    """

    def __init__(
        self,
        runs: Path | Callable[[], dict[str, Path]],
        hosts: Collection[str] | None = None,
        read_anywhere: bool = False,
    ):
        self._list_runs = partial(find_runs, runs) if isinstance(runs, Path) else runs
        self._hosts = hosts
        self._read_anywhere = read_anywhere
        self._compute_lock = threading.Lock()
        self._open_lock = threading.Lock()
        self._open_runs: dict[Path, tuple[list[int], RunApi]] = {}  # least recently used first

    def __call__(self, environ: dict, start_response: Callable) -> Iterable[bytes]:
        """Handle a request, reporting errors as JSON."""
        request = Request(environ)
        request.max_content_length = _MAX_REQUEST_BYTES
        warnings: dict[str, list[str]] = {"request": []}
        try:
            response = self._dispatch(request, warnings)
        except FramesChangedError as error:
            response = _error_response(str(error), 409)
        except OmniError as error:
            response = _error_response(str(error), 400)
        except ValueError, KeyError:
            response = _error_response("malformed request: reload the viewer", 400)
        except HTTPException as error:
            response = _error_response(str(error.description), error.code or 400)
        response.headers["X-Warnings"] = json.dumps(warnings)
        response.headers["X-Content-Type-Options"] = "nosniff"
        response.headers["Cache-Control"] = "no-store"
        return response(environ, start_response)

    def _dispatch(self, request: Request, warnings: dict[str, list[str]]) -> Response:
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
        runs = self._list_runs()
        if route == "runs":
            return _json_response({"runs": list(runs)})
        if (name := request.args["run"]) not in runs:
            raise OmniError(f"unknown run {name!r:.100}: choose one from the list of runs")
        folder = runs[name]
        if route == "poster":
            return Response(read_poster(folder), mimetype="image/jpeg")
        if route == "changes":  # every page polls this, so it must not open the run
            with _same_frames(route, request, folder), _explain_preprocessing(folder):
                return _json_response(describe_changes(folder))
        if route in _WRITE_ROUTES and not _is_same_origin_post(request):
            return _error_response("only the viewer's own page may change a run", 403)
        if route == "frame":  # frames must not wait for tracking
            api = self._open_run(folder, is_page_load=False)
            check_frames_id(request.args.get("frames_id", api.frames_id), api.frames_id, False)
            return Response(api.frames.get_jpeg(int(request.args["frame"])), mimetype="image/jpeg")
        logged = warnings["request"]
        # A single request already uses all cores.
        with self._compute_lock, collect_warnings(logged), _same_frames(route, request, folder):
            api = self._open_run(folder, route == "info")
            handle = _handle_write if route in _WRITE_ROUTES else _handle_read
            response = handle(route, request, api)
            warnings["run"] = lasting = api.warnings
        warnings["request"] = [text for text in logged if text not in lasting]
        if route == "tracks":  # the page is now complete
            response.call_on_close(partial(self._warm_up, api))
        return response

    def _warm_up(self, api: RunApi) -> None:
        with self._compute_lock:
            api.warm_up()

    def _open_run(self, folder: Path, is_page_load: bool) -> RunApi:
        """Return the cached run, reopening it if preprocessing has replaced its frames.

        A page keeps the frames of an unfinished run that it has, until it is loaded again.
        """
        from omni.viewer.api import RunApi  # imports torch, which would slow TensorBoard's start

        files = RunPaths(folder).manifest, RunPaths(folder).plate
        with self._open_lock:
            mtimes = [file.stat().st_mtime_ns if file.is_file() else 0 for file in files]
            opened_mtimes, api = self._open_runs.pop(folder, (None, None))
            if api and not is_page_load and has_grown(api.frames_id, read_frames_id(folder)):
                mtimes = opened_mtimes or mtimes
            elif api is None or mtimes != opened_mtimes:
                with _explain_preprocessing(folder):
                    api = RunApi(folder)
            self._open_runs[folder] = mtimes, api
            if len(self._open_runs) > _MAX_OPEN_RUNS:
                del self._open_runs[next(iter(self._open_runs))]
        return api


@contextmanager
def _same_frames(route: str, request: Request, folder: Path) -> Iterator[None]:
    """Raise `FramesChangedError` unless the run has the page's frames throughout a request."""
    shown = request.args.get("frames_id")
    if shown is None and route not in (*_WRITE_ROUTES, "export"):
        yield
        return
    check_frames_id(shown or "", read_frames_id(folder))
    yield
    if route not in _WRITE_ROUTES:  # `RunApi` checks these just before it writes
        check_frames_id(shown or "", read_frames_id(folder))


@contextmanager
def _explain_preprocessing(folder: Path) -> Iterator[None]:
    """Replace an error with status 503 while a command writes the run, so that the page waits."""
    try:
        yield
    except OmniError:
        if is_locked(folder):
            raise ServiceUnavailable("The run is being preprocessed…") from None
        raise


def _handle_write(route: str, request: Request, api: RunApi) -> Response:
    body = request.get_data()
    if route == "draw":
        frame = int(request.args["frame"])
        return _json_response(api.store_layer(_parse_layer_kind(request), frame, body))
    if route == "select":
        label = int(request.args["label"])
        remove = request.args.get("remove") == "1"
        return _json_response(api.select_object(str(json.loads(body)), label, remove))
    if route == "objects":
        api.find_objects()
        return _json_response({})
    if route == "edit":
        return _json_response(api.apply_change(json.loads(body)))
    return _json_response(api.start_save(json.loads(body)))


def _handle_read(route: str, request: Request, api: RunApi) -> Response:
    args = request.args
    source = args.get("source", "auto")
    if route == "info":
        return _json_response(api.info())
    if route == "tracks":
        return _binary_response(api.load_tracks(source))
    if route == "listed":
        return _binary_response(api.load_listed_tracks(source))
    if route == "imported":
        return _binary_response(api.load_imported_tracks())
    if route == "save_status":
        return _json_response(api.poll_save(args["kind"]))
    if route == "layer":
        preview = args.get("preview") == "1"
        png, provisional = api.render_layer(_parse_layer_kind(request), int(args["frame"]), preview)
        return Response(png, mimetype="image/png", headers={"X-Provisional": str(int(provisional))})
    text = args.get("points") or request.get_data(as_text=True)  # a long list exceeds a URL
    points = [[float(value) for value in point.split(",")] for point in text.split(";")]
    if route == "query":
        return _binary_response(api.track_points(points, source))
    if route == "explain":
        return _json_response(api.explain(points[0], source))
    if route == "contact_sheet":
        return Response(api.render_contact_sheet(points[0], source), mimetype="image/jpeg")
    name, content = api.export_tracks(points, args["format"], source)
    response = _binary_response(content)
    response.headers["Content-Disposition"] = f'attachment; filename="{name}"'
    return response


def _parse_layer_kind(request: Request) -> LayerKind:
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
