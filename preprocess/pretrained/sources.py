"""Download sources for pretrained weights and their authors' code, and their caches.

Files are stored where transformers and torchvision store them, so a machine needs only one copy.
"""

import hashlib
import importlib.util
import json
import logging
import os
import sys
import threading
import zipfile
import zipimport
from collections.abc import Callable, Iterator
from concurrent.futures import Future, wait
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from pathlib import Path
from tempfile import TemporaryDirectory
from types import ModuleType
from typing import ClassVar
from urllib.parse import urlsplit
from urllib.request import Request, urlopen

from filelock import FileLock, Timeout

from omni.runtime.files import remove, replace
from omni.runtime.hashing import digest_file
from omni.runtime.progress import progress_bar

__all__ = ["CodeSource", "HubSource", "UrlSource", "download_once", "hash_file"]

logger = logging.getLogger(__name__)

_reported: set[Path] = set()
"""Damaged files that this process has warned about."""

CONNECT_TIMEOUT_S = 5.0
"""A host that does not respond within this time is considered unreachable."""

READ_TIMEOUT_S = 30.0
"""A download from a plain URL fails after receiving no data for this long."""

_CHUNK_BYTES = 1_000_000
"""Size of one read of a download: a megabyte, the unit of its progress bar."""

_HUB_CONFIG = "config.json"
"""Name of a network's configuration file on the Hugging Face Hub."""

_HUB_WEIGHTS = "model.safetensors"
"""Name of a network's weights file on the Hugging Face Hub."""

_CHECKSUM_ERROR = "the downloaded file has the wrong checksum"
"""Message for a corrupt download."""


@dataclass(frozen=True)
class HubSource:
    """A model on the Hugging Face Hub, stored in the Hugging Face cache.

    Attributes:
        repository: Model name, as `owner/name`.
        revision: Commit hash.
        digest: First eight hex digits of the SHA-256 of the weights file.
    """

    repository: str
    revision: str
    digest: str
    cache_variable: ClassVar[str] = "HF_HUB_CACHE"

    @property
    def url(self) -> str:
        """URL of the weights file; respects `HF_ENDPOINT`."""
        return self._file_url(_HUB_WEIGHTS)

    @property
    def lock_path(self) -> Path:
        """Lock file held during the download."""
        from huggingface_hub import constants

        return Path(constants.HF_HUB_CACHE) / ".locks" / f"omni-{self.digest}.lock"

    def find(self) -> Path | None:
        """Return the cached weights file, or None if the model is incomplete or corrupt."""
        config = self._find_file(_HUB_CONFIG)
        path = self._find_file(_HUB_WEIGHTS)
        if config and path and self._is_intact(config) and self._is_intact(path):
            return path
        return None

    def check_connection(self) -> None:
        """Raise promptly if the Hub is unreachable; its client would retry for minutes."""
        from huggingface_hub import constants, get_hf_file_metadata, get_session

        config_url = self._file_url(_HUB_CONFIG)
        _call_with_timeout(lambda: get_hf_file_metadata(config_url, timeout=2 * CONNECT_TIMEOUT_S))
        # A caching mirror may fetch the whole file before it responds, so wait longer here.
        location = get_hf_file_metadata(
            self.url, timeout=constants.HF_HUB_DOWNLOAD_TIMEOUT
        ).location
        # Large files are served by another host, which firewalls often block separately.
        if urlsplit(location).netloc not in ("", urlsplit(self.url).netloc):
            _call_with_timeout(lambda: get_session().head(location, timeout=2 * CONNECT_TIMEOUT_S))

    def download(self) -> Path:
        """Download and verify the model, and return the path of its weights file."""
        from huggingface_hub import hf_hub_download

        self._remove_corrupt_files()
        for name in (_HUB_CONFIG, _HUB_WEIGHTS):
            hf_hub_download(self.repository, name, revision=self.revision)
        if path := self.find():
            return path
        self._remove_corrupt_files()
        raise OSError(_CHECKSUM_ERROR)

    def _file_url(self, name: str) -> str:
        from huggingface_hub import hf_hub_url

        return hf_hub_url(self.repository, name, revision=self.revision)

    def _find_file(self, name: str) -> Path | None:
        from huggingface_hub import try_to_load_from_cache

        path = try_to_load_from_cache(self.repository, name, revision=self.revision)
        return Path(path) if isinstance(path, str) else None

    def _is_intact(self, path: Path) -> bool:
        if path.name == _HUB_WEIGHTS:
            return hash_file(path) == self.digest
        try:
            return isinstance(json.loads(path.read_bytes()), dict)
        except ValueError:
            return False

    def _remove_corrupt_files(self) -> None:
        for path in map(self._find_file, (_HUB_CONFIG, _HUB_WEIGHTS)):
            if path and not self._is_intact(path):
                remove(path.resolve())  # cache entries are symbolic links to blobs
                remove(path)


@dataclass(frozen=True)
class UrlSource:
    """A checkpoint at a plain URL, stored in the torch.hub cache.

    Attributes:
        url: Address of the file, whose name it keeps.
        digest: First eight hex digits of the SHA-256 of the checkpoint.
    """

    url: str
    digest: str
    cache_variable: ClassVar[str] = "TORCH_HOME"

    @property
    def lock_path(self) -> Path:
        """Lock file held during the download."""
        return self._path.with_suffix(".lock")

    @property
    def _path(self) -> Path:
        import torch

        return Path(torch.hub.get_dir()) / "checkpoints" / self.url.rpartition("/")[2]

    def find(self) -> Path | None:
        """Return the cached checkpoint, or None if it is missing or corrupt.

        As in torchvision, an intact checkpoint that the user put in its place is accepted.
        """
        path = self._path
        if path.is_file() and (self._has_digest(path) or _is_intact_archive(path)):
            return path
        _warn_if_present(path)
        return None

    def check_connection(self) -> None:
        """Raise promptly if the host is unreachable."""
        request = Request(self.url, method="HEAD")
        _call_with_timeout(lambda: urlopen(request, timeout=2 * CONNECT_TIMEOUT_S).close())

    def download(self) -> Path:
        """Download and verify the checkpoint, and return its path."""
        path = self._path
        for leftover in path.parent.glob(f".{path.name}.*"):  # from killed processes
            remove(leftover)
        # torch.hub.download_url_to_file has no timeout, and hangs on a stalled connection.
        with (
            urlopen(self.url, timeout=READ_TIMEOUT_S) as response,
            TemporaryDirectory(prefix=f".{path.name}.", dir=path.parent) as folder,
        ):
            temporary = Path(folder, path.name)
            total = -(-int(response.headers.get("Content-Length", 0)) // _CHUNK_BYTES) or None
            with open(temporary, "xb") as file, progress_bar(path.name, total, unit="MB") as bar:
                while chunk := response.read(_CHUNK_BYTES):
                    file.write(chunk)
                    bar.update()
                file.flush()
                os.fsync(file.fileno())  # a network drive reports a full disk only now
            if not self._has_digest(temporary):
                raise OSError(_CHECKSUM_ERROR)
            replace(temporary, path)
        return path

    def _has_digest(self, path: Path) -> bool:
        return hash_file(path) == self.digest


@dataclass(frozen=True)
class CodeSource(UrlSource):
    """A Python package in the zip archive of a commit, stored in the torch.hub cache.

    Attributes:
        url: Address of the archive, which holds one folder with the repository's files.
        digest: SHA-256 of the names and contents of the package's modules. That of the archive
            would not do, because GitHub may compress it differently at any time.
        package: Name of the package, which is at the top of the repository.
    """

    package: str

    @property
    def _path(self) -> Path:
        path = super()._path
        return path.with_name(f"{self.package}-{path.name}")

    def find(self) -> Path | None:
        """Return the cached archive, or None if it is missing or holds other code."""
        if self._has_digest(self._path):
            return self._path
        _warn_if_present(self._path)
        return None

    def import_module(self, name: str) -> ModuleType:
        """Import a module of the package from the cached archive, which `find` has verified.

        An installed version of the package is neither used nor replaced.
        """
        with zipfile.ZipFile(self._path) as archive:
            importer = zipimport.zipimporter(str(self._path / _get_root(archive)))
        spec = importer.find_spec(self.package)
        assert spec is not None and spec.loader is not None
        installed = self._unload()
        try:
            sys.modules[self.package] = importlib.util.module_from_spec(spec)
            spec.loader.exec_module(sys.modules[self.package])
            return importlib.import_module(f"{self.package}.{name}")
        finally:
            self._unload()
            sys.modules.update(installed)

    def _unload(self) -> dict[str, ModuleType]:
        names = [name for name in list(sys.modules) if name.partition(".")[0] == self.package]
        return {name: sys.modules.pop(name) for name in names}

    def _has_digest(self, path: Path) -> bool:
        checksum = hashlib.sha256()
        with suppress(Exception), zipfile.ZipFile(path) as archive:  # missing, or corrupt anywhere
            prefix = f"{_get_root(archive)}/{self.package}"
            for name in sorted(archive.namelist()):
                if name.startswith(prefix) and name.endswith((".py", ".pyc")):
                    content = hashlib.sha256(archive.read(name)).hexdigest()
                    checksum.update(f"{content}  {name.partition('/')[2]}\n".encode())
            return checksum.hexdigest() == self.digest
        return False


def _warn_if_present(path: Path) -> None:
    if path.is_file() and path not in _reported:
        _reported.add(path)
        logger.warning("%s is damaged or incomplete, and is not used", path)


def _get_root(archive: zipfile.ZipFile) -> str:
    return archive.namelist()[0].partition("/")[0]


def hash_file(path: Path) -> str:
    """Return the first eight hex digits of a file's SHA-256."""
    return digest_file(path)[:8]


def download_once(source: HubSource | UrlSource, title: str) -> Path:
    """Download a file into the cache; concurrent processes share one download.

    Args:
        source: Weights or code to download.
        title: Description for log messages.

    Raises:
        Exception: Offline mode is on, or the HTTP client or the file system failed.
    """
    from huggingface_hub import constants

    if constants.HF_HUB_OFFLINE:
        raise ConnectionError("HF_HUB_OFFLINE is set")
    source.check_connection()  # before locking, so that offline jobs do not time out in turn
    with _lock_download(source.lock_path, title):
        if path := source.find():
            return path
        logger.info("downloading %s from %s", title, urlsplit(source.url).hostname)
        return source.download()


@contextmanager
def _lock_download(path: Path, title: str) -> Iterator[None]:
    """Hold an inter-process lock, which the operating system releases if this process dies."""
    path.parent.mkdir(parents=True, exist_ok=True)
    lock = FileLock(path)
    # Some cluster file systems have no locks. Downloads are atomic, so that only costs bandwidth.
    with suppress(NotImplementedError):
        try:
            lock.acquire(timeout=0)
        except Timeout:
            logger.info("waiting for another process to download %s", title)
            lock.acquire()
    try:
        yield
    finally:
        lock.release()


def _call_with_timeout(request: Callable[[], object]) -> None:
    """Run a request with a limit on its total time.

    Socket timeouts are not enough: they exclude DNS lookups, and restart for each IP address.
    """
    future: Future[object] = Future()

    def run() -> None:
        try:
            future.set_result(request())
        except Exception as error:
            future.set_exception(error)

    threading.Thread(target=run, daemon=True).start()  # an executor would delay interpreter exit
    if not wait([future], CONNECT_TIMEOUT_S).done:
        raise TimeoutError(f"no response within {CONNECT_TIMEOUT_S:g} s")
    future.result()


def _is_intact_archive(path: Path) -> bool:
    """Check the CRCs of a file written by `torch.save`."""
    try:
        with zipfile.ZipFile(path) as archive:
            return archive.testzip() is None
    except Exception:  # corrupt headers raise many different types
        return False
