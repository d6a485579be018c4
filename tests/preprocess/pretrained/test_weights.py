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

import pytest
from huggingface_hub import constants
from torchvision.models import optical_flow

from omni.cli import main
from omni.errors import OmniError
from omni.preprocess.pretrained import sources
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
        is_config = self.path.endswith(".json")
        self.body = b"{}" if is_config else self.server.content
        redirect = not is_config and self.server.redirect
        self.send_response(302 if redirect else self.server.status)
        if redirect:
            self.send_header("Location", redirect)
        self.send_header("Content-Length", len(self.body))
        self.send_header("X-Linked-Size", len(self.body))
        self.send_header("ETag", "config" if is_config else "weights")
        self.send_header("X-Repo-Commit", REVISION)
        self.end_headers()

    def do_GET(self):
        self.do_HEAD()
        if self.path.endswith((".pth", ".safetensors")):
            self.server.downloads += 1
            self.server.on_download()
        self.wfile.write(self.body)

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
        server.content, server.status, server.redirect = CONTENT, 200, None
        server.downloads, server.on_download = 0, lambda: None
        server.url = f"http://127.0.0.1:{server.server_port}"
        threading.Thread(target=server.serve_forever, args=[0.01], daemon=True).start()
        publish(server.url)
        yield server
        server.shutdown()


@pytest.fixture
def black_hole(monkeypatch):
    """Yield the URL of a host that never responds."""
    monkeypatch.setattr(sources, "CONNECT_TIMEOUT_S", 0.5)
    monkeypatch.setattr(constants, "HF_HUB_ETAG_TIMEOUT", 10**9)
    with socket.create_server(("127.0.0.1", 0)) as listener:
        yield f"http://localhost:{listener.getsockname()[1]}"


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
    network, fault, server, publish, black_hole, monkeypatch, caplog
):
    monkeypatch.setattr(constants, "HF_HUB_OFFLINE", fault == "offline mode")
    publish(black_hole if fault == "silent host" else server.url)
    server.redirect = black_hole if fault == "silent CDN" else None
    server.status = 503 if fault == "server error" else 200
    start = time.monotonic()
    assert [optional_weights(network) for _ in range(20)] == [None] * 20
    assert time.monotonic() - start < 5
    (warning,) = [record.message for record in caplog.records if record.levelname == "WARNING"]
    assert f"omni weights get {network}" in warning and "Continuing without" in warning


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
