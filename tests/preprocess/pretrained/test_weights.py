"""Downloads from a local HTTP server that stands in for the Hub and for torchvision's host."""

import errno
import hashlib
import socket
import subprocess
import sys
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from types import SimpleNamespace

import pytest
from huggingface_hub import constants, hf_hub_download, scan_cache_dir
from torchvision.models import optical_flow

from omni.cli import main
from omni.errors import OmniError
from omni.preprocess.pretrained import sources, transfer
from omni.preprocess.pretrained.weights import (
    PUBLISHED,
    cached_weights,
    find_weights,
    optional_weights,
)

CONTENT = bytes(range(256)) * 400
DIGEST = hashlib.sha256(CONTENT).hexdigest()[:8]
REVISION = "a" * 40

both_sources = pytest.mark.parametrize("network", ["dinov2", "raft-small"])


class Handler(BaseHTTPRequestHandler):
    def do_HEAD(self):
        server = self.server
        is_config = self.path.endswith(".json")
        start = int(self.headers.get("Range", "bytes=0-")[6:-1]) if server.has_ranges else 0
        self.body = b"{}" if is_config else server.content[start:]
        server.tokens[self.headers["Host"].partition(":")[0]] = self.headers["Authorization"]
        status, headers = 206 if start else 200, {}
        if self.command == "GET" and server.errors:
            status, headers = server.errors.pop(0)
        elif server.redirect and not is_config and self.path != "/cdn.pth":
            status, headers = 302, {"Location": f"{server.redirect}/cdn.pth"}
        self.send_response(status)
        for name, value in (headers | {"Content-Length": len(self.body)}).items():
            self.send_header(name, value)
        self.end_headers()

    def do_GET(self):
        self.do_HEAD()
        if self.path.endswith((".pth", ".safetensors")):
            self.server.downloads += 1
            self.server.on_download()
        self.wfile.write(self.body[: self.server.max_bytes])

    def log_message(self, *_):
        pass


@pytest.fixture
def publish(tmp_path, monkeypatch):
    """Enable downloads into empty caches; return a function that sets the host."""
    monkeypatch.setenv("TORCH_HOME", str(tmp_path / "cache"))
    monkeypatch.setenv("no_proxy", "*")
    monkeypatch.setattr(constants, "HF_HUB_CACHE", str(tmp_path / "cache"))
    monkeypatch.setattr(constants, "HF_HUB_OFFLINE", False)

    def publish(url):
        template = url + "/{repo_id}/resolve/{revision}/{filename}"
        monkeypatch.setattr(constants, "ENDPOINT", url)
        monkeypatch.setattr(constants, "HUGGINGFACE_CO_URL_TEMPLATE", template)
        for name, source in (
            ("dinov2", sources.HubSource("test/model", REVISION, DIGEST)),
            ("raft-small", sources.UrlSource(f"{url}/raft-{DIGEST}.pth", DIGEST)),
        ):
            monkeypatch.setitem(PUBLISHED, name, replace(PUBLISHED[name], source=source))

    return publish


@pytest.fixture
def server(publish):
    with ThreadingHTTPServer(("127.0.0.1", 0), Handler) as server:
        server.content, server.errors, server.redirect = CONTENT, [], None
        server.max_bytes, server.has_ranges, server.tokens = None, True, {}
        server.downloads, server.on_download = 0, lambda: None
        server.url = f"http://127.0.0.1:{server.server_port}"
        threading.Thread(target=server.serve_forever, args=[0.01], daemon=True).start()
        publish(server.url)
        yield server
        server.shutdown()


@pytest.fixture
def black_hole(monkeypatch):
    """Yield the URL of a host that never responds."""
    monkeypatch.setattr(transfer, "CONNECT_TIMEOUT_S", 0.5)
    monkeypatch.setattr(constants, "HF_HUB_DOWNLOAD_TIMEOUT", 300)
    with socket.create_server(("127.0.0.1", 0)) as listener:
        yield f"http://localhost:{listener.getsockname()[1]}"


@pytest.fixture
def pauses(monkeypatch):
    """Return the list of the pauses of transfers, which take no real time."""
    pauses = []
    clock = SimpleNamespace(sleep=pauses.append, monotonic=lambda: sum(pauses))
    monkeypatch.setattr(transfer, "time", clock)
    return pauses


@both_sources
def test_first_use_downloads_and_later_use_works_offline(network, server, monkeypatch):
    assert cached_weights(network) is None
    weights = optional_weights(network)
    assert weights.path.read_bytes() == CONTENT
    monkeypatch.setattr(constants, "HF_HUB_OFFLINE", True)
    assert find_weights(network) == weights and server.downloads == 1


@both_sources
def test_concurrent_jobs_share_one_download(network, server):
    server.on_download = lambda: time.sleep(0.3)
    with ThreadPoolExecutor(4) as pool:
        assert len(set(pool.map(find_weights, [network] * 4))) == 1
    assert server.downloads == 1


@both_sources
def test_corrupt_download_is_discarded(network, server, tmp_path):
    server.content = CONTENT[::-1]
    with pytest.raises(OmniError, match="wrong checksum"):
        find_weights(network)
    assert all(path.stat().st_size < len(CONTENT) for path in tmp_path.rglob("*"))
    server.content = CONTENT
    assert find_weights(network).path.read_bytes() == CONTENT


@both_sources
def test_corrupt_cache_is_repaired(network, server):
    path = find_weights(network).path
    path.chmod(0o644)
    path.write_bytes(CONTENT[:100])
    assert find_weights(network).path.read_bytes() == CONTENT


def test_missing_or_corrupt_model_config_is_downloaded(server):
    config = find_weights("dinov2").path.with_name("config.json")
    config.unlink()
    find_weights("dinov2")
    config.chmod(0o644)
    config.write_text("{")
    find_weights("dinov2")
    assert config.read_text() == "{}" and server.downloads == 1


@pytest.mark.slow
@both_sources
def test_killed_download_does_not_block_the_next(network, server, monkeypatch):
    monkeypatch.setenv("HF_HUB_OFFLINE", "0")
    monkeypatch.setenv("HF_ENDPOINT", server.url)
    monkeypatch.setenv("HF_HUB_CACHE", constants.HF_HUB_CACHE)
    code = f"from {sources.__name__} import *; download_once({PUBLISHED[network].source!r}, '')"
    with subprocess.Popen([sys.executable, "-c", code]) as process:
        server.on_download = lambda: (time.sleep(0.2), process.kill())
    assert server.downloads == 1 and cached_weights(network) is None
    path = find_weights(network).path
    assert path.read_bytes() == CONTENT and not list(path.parent.glob(".*"))


@both_sources
@pytest.mark.parametrize("fault", ["offline mode", "silent host", "silent CDN", "server error"])
def test_optional_weights_warn_once_and_promptly(
    network, fault, server, publish, black_hole, pauses, monkeypatch, caplog
):
    monkeypatch.setattr(constants, "HF_HUB_OFFLINE", fault == "offline mode")
    publish(black_hole if fault == "silent host" else server.url)
    server.redirect = black_hole if fault == "silent CDN" else None
    server.errors = [(503, {})] * 100 if fault == "server error" else []
    start = time.monotonic()
    assert [optional_weights(network) for _ in range(20)] == [None] * 20
    assert time.monotonic() - start < 5
    (warning,) = [record.message for record in caplog.records if record.levelname == "WARNING"]
    assert f"omni weights get {network}" in warning and "Continuing without" in warning


@both_sources
@pytest.mark.parametrize(
    ("errors", "expected"),
    [
        ([(429, {}), (500, {}), (503, {"Retry-After": "soon"})], [1, 2, 4]),
        ([(503, {"Retry-After": 20})], [20]),
        ([(429, {"RateLimit": '"resolvers";r=0;t=290'})], [290]),
        ([(502, {"RateLimit": '"resolvers";r=2990;t=290'})], [1]),
    ],
)
def test_a_busy_host_is_asked_again(network, errors, expected, server, pauses):
    server.errors = list(errors)
    assert find_weights(network).path.read_bytes() == CONTENT and pauses == expected


@pytest.mark.parametrize(
    ("error", "seconds", "message"),
    [
        ((503, {}), 30, "127.0.0.1 answered 503.*again later"),
        ((429, {"Retry-After": 200}), 200, "answered 429.*again later"),
        ((429, {"Retry-After": 3600}), 0, "answered 429.*again later"),
        ((403, {}), 0, "answered 403.*access to 127.0.0.1"),
    ],
)
def test_waiting_is_bounded(error, seconds, message, server, pauses):
    server.errors = [error] * 100
    with pytest.raises(OmniError, match=message):
        find_weights("dinov2")
    assert sum(pauses) == seconds


@both_sources
@pytest.mark.parametrize("problem", ["no response", "refused"])
def test_the_blocked_host_is_named(network, problem, server, black_hole, pauses):
    with socket.socket() as deaf:
        deaf.bind(("127.0.0.1", 0))
        refusing = f"http://localhost:{deaf.getsockname()[1]}"
        server.redirect = refusing if problem == "refused" else black_hole
        with pytest.raises(OmniError, match=f"localhost is unre.*{problem}.*access to localhost"):
            find_weights(network)
    assert not pauses


def test_a_broken_transfer_resumes_only_while_it_advances(server):
    server.max_bytes, server.has_ranges = 40_000, False
    with pytest.raises(OmniError, match="stopped sending"):
        find_weights("dinov2")
    server.has_ranges = True
    assert find_weights("dinov2").path.read_bytes() == CONTENT and server.downloads == 2 + 3


def test_the_token_goes_only_to_the_hub(server, monkeypatch):
    monkeypatch.setenv("HF_TOKEN", "mock")
    find_weights("raft-small")
    assert server.tokens == {"127.0.0.1": None}
    server.redirect = server.url.replace("127.0.0.1", "localhost")
    find_weights("dinov2")
    assert server.tokens == {"127.0.0.1": "Bearer mock", "localhost": None}


def test_xet_is_neither_used_nor_switched_off(server, black_hole, monkeypatch):
    monkeypatch.setattr(constants, "HF_HUB_DISABLE_XET", False)
    offer = {"X-Xet-Hash": "0" * 64, "X-Xet-Refresh-Route": f"{black_hole}/token"}
    server.errors = [(200, offer)] * 2
    seen = []
    server.on_download = lambda: seen.append(constants.HF_HUB_DISABLE_XET)
    assert find_weights("dinov2").path.read_bytes() == CONTENT and seen == [False]


def test_the_hubs_client_shares_the_cache(server):
    path = find_weights("dinov2").path
    found = hf_hub_download("test/model", path.name, revision=REVISION, local_files_only=True)
    (model,) = scan_cache_dir(constants.HF_HUB_CACHE).repos
    assert found == str(path) and model.size_on_disk == len(CONTENT) + len("{}")


@pytest.mark.parametrize("network", PUBLISHED)
def test_explicit_request_fails_offline(network):
    with pytest.raises(OmniError, match=f"HF_HUB_OFFLINE.*omni weights get {network}"):
        find_weights(network)


@both_sources
def test_unwritable_cache_is_reported(network, server, tmp_path):
    (tmp_path / "cache").write_text("a file where the folder should be")
    with pytest.raises(OmniError, match="HF_HUB_CACHE|TORCH_HOME"):
        find_weights(network)


def test_full_disk_leaves_no_partial_file(server, tmp_path, monkeypatch):
    def fail(_):
        raise OSError(errno.ENOSPC, "No space left on device")

    monkeypatch.setattr("os.fsync", fail)
    with pytest.raises(OmniError, match="No space left on device.*TORCH_HOME"):
        find_weights("raft-small")
    assert not list(tmp_path.rglob("*.pth"))


def test_missing_local_file_is_not_replaced_by_a_download(server, tmp_path):
    with pytest.raises(OmniError, match="typo.pth"):
        find_weights("raft-small", str(tmp_path / "typo.pth"))


@pytest.mark.parametrize("variant", ["Large", "Small"])
def test_raft_urls_match_torchvision(variant):
    url = getattr(optical_flow, f"Raft_{variant}_Weights").DEFAULT.url
    assert PUBLISHED[f"raft-{variant.lower()}"].source.url == url


def test_command_downloads_and_lists(server, capsys):
    main(["weights", "get", "dinov2", "raft-small"])
    paths = capsys.readouterr().out.splitlines()
    main(["weights"])
    listing = capsys.readouterr().out
    assert len(paths) == server.downloads == 2
    assert all(text in listing for text in [*paths, *PUBLISHED, "Apache-2.0", "not cached"])


@pytest.mark.parametrize("names", [[], ["other"]])
def test_command_names_the_valid_networks(names, capsys):
    with pytest.raises(SystemExit, match="2"):
        main(["weights", "get", *names])
    assert "raft-large, raft-small" in capsys.readouterr().err


@pytest.mark.slow
def test_closed_pipe_is_not_an_error():
    command = f"{sys.executable} -m omni.cli weights | head -c 1"
    piped = subprocess.run(command, shell=True, capture_output=True, text=True, check=True)
    assert piped.stdout == "d" and piped.stderr == ""
