"""Download sources for pretrained weights and their authors' code, and their caches.

Files are stored where transformers and torchvision store them, so a machine needs only one copy.
"""

import hashlib
import importlib.util
import json
import logging
import os
import sys
import zipfile
import zipimport
from collections.abc import Callable, Sequence
from contextlib import AbstractContextManager, suppress
from dataclasses import dataclass
from functools import lru_cache
from pathlib import Path
from tempfile import TemporaryDirectory
from types import ModuleType
from typing import ClassVar
from urllib.parse import urlsplit

from filelock import FileLock, Timeout

from omni.preprocess.pretrained.transfer import Transfer
from omni.runtime.files import remove, replace
from omni.runtime.hashing import digest_file

__all__ = ["CodeSource", "HubSource", "UrlSource", "download_once", "hash_file"]

logger = logging.getLogger(__name__)

_reported: set[Path] = set()
"""Damaged files that this process has warned about."""

_HUB_CONFIG = "config.json"
"""Name of a network's configuration file on the Hugging Face Hub."""

_HUB_WEIGHTS = "model.safetensors"
"""Name of a network's weights file on the Hugging Face Hub."""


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

    def connect(self) -> Transfer:
        """Start a transfer with the user's token, if any; raise `HostError` if it is blocked."""
        # This is the documented import, although the module declares no exports.
        from huggingface_hub.utils import build_hf_headers  # type: ignore[attr-defined]

        transfer = Transfer(build_hf_headers())
        # The small file comes first, because even a caching mirror answers promptly for it.
        for name in (_HUB_CONFIG, _HUB_WEIGHTS):
            transfer.check_hosts(self._file_url(name))
        return transfer

    def download(self, transfer: Transfer) -> Path:
        """Download and verify the model, and return the path of its weights file."""
        from huggingface_hub import constants

        self._remove_corrupt_files()
        # Plain files in a snapshot are the Hub's own layout for file systems without links.
        model = Path(constants.HF_HUB_CACHE, "--".join(["models", *self.repository.split("/")]))
        snapshot = model / "snapshots" / self.revision
        for name in (_HUB_CONFIG, _HUB_WEIGHTS):
            if not self._find_file(name):
                _download_file(transfer, self._file_url(name), snapshot / name, self._is_intact)
        return snapshot / _HUB_WEIGHTS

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
        """Return the cached file, or None if it is missing or unusable."""
        path = self._path
        if path.is_file() and self._is_usable(path):
            return path
        if path.is_file() and path not in _reported:
            _reported.add(path)
            logger.warning("%s is damaged or incomplete, and is not used", path)
        return None

    def connect(self) -> Transfer:
        """Start a transfer; raise `HostError` if it is blocked."""
        transfer = Transfer({})
        transfer.check_hosts(self.url)
        return transfer

    def download(self, transfer: Transfer) -> Path:
        """Download and verify the checkpoint, and return its path."""
        _download_file(transfer, self.url, self._path, self._has_digest)
        return self._path

    def _is_usable(self, path: Path) -> bool:
        """As in torchvision, also accept an intact checkpoint that the user put in its place."""
        return self._has_digest(path) or _is_intact_archive(path)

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

    def import_module(self, name: str, unused: Sequence[str] = ()) -> ModuleType:
        """Import a module of the package from the cached archive, which `find` has verified.

        An installed version of the package is neither used nor replaced.

        Args:
            name: Name of the module within the package.
            unused: Top-level modules that need not be installed. The package gets empty ones.
        """
        with zipfile.ZipFile(self._path) as archive:
            importer = zipimport.zipimporter(str(self._path / _get_root(archive)))
        spec = importer.find_spec(self.package)
        assert spec is not None and spec.loader is not None
        installed = self._unload()
        empty = {module: ModuleType(module) for module in unused if module not in sys.modules}
        try:
            sys.modules.update(empty)
            sys.modules[self.package] = importlib.util.module_from_spec(spec)
            spec.loader.exec_module(sys.modules[self.package])
            return importlib.import_module(f"{self.package}.{name}")
        finally:
            self._unload()
            sys.modules.update(installed)
            for module in empty:
                sys.modules.pop(module, None)

    def _unload(self) -> dict[str, ModuleType]:
        names = [name for name in list(sys.modules) if name.partition(".")[0] == self.package]
        return {name: sys.modules.pop(name) for name in names}

    def _is_usable(self, path: Path) -> bool:
        """Accept only the published code, because it is executed."""
        return self._has_digest(path)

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


def _download_file(
    transfer: Transfer, url: str, path: Path, is_intact: Callable[[Path], bool]
) -> None:
    """Download a file, which appears at `path` only if it is complete and intact."""
    path.parent.mkdir(parents=True, exist_ok=True)
    for leftover in path.parent.glob(f".{path.name}.*"):  # from killed processes
        remove(leftover)
    with TemporaryDirectory(prefix=f".{path.name}.", dir=path.parent) as folder:
        temporary = Path(folder, path.name)
        with open(temporary, "xb") as file:
            transfer.download(url, file, path.name)
            file.flush()
            os.fsync(file.fileno())  # a network drive reports a full disk only now
        if not is_intact(temporary):
            raise OSError("the downloaded file has the wrong checksum")
        replace(temporary, path)


def _get_root(archive: zipfile.ZipFile) -> str:
    return archive.namelist()[0].partition("/")[0]


def hash_file(path: Path) -> str:
    """Return the first eight hex digits of a file's SHA-256."""
    status = path.stat()
    return _hash_version(
        path, status.st_ino, status.st_size, status.st_mtime_ns, status.st_ctime_ns
    )


@lru_cache(16)
def _hash_version(path: Path, *version: int) -> str:
    """Hash a file once, although every plan asks for the names of the weights."""
    return digest_file(path)[:8]


def download_once(source: HubSource | UrlSource, title: str) -> Path:
    """Download a file into the cache; concurrent processes share one download.

    Args:
        source: Weights or code to download.
        title: Description for log messages.

    Raises:
        HostError: A host is blocked, refuses the request, or stays busy.
        OSError: Offline mode is on, the file is corrupt, or the cache cannot be written.
    """
    from huggingface_hub import constants

    if constants.HF_HUB_OFFLINE:
        raise ConnectionError("HF_HUB_OFFLINE is set")
    transfer = source.connect()  # before locking, so that offline jobs do not time out in turn
    with _lock_download(source.lock_path, title):
        if path := source.find():
            return path
        logger.info("downloading %s from %s", title, urlsplit(source.url).hostname)
        return source.download(transfer)


def _lock_download(path: Path, title: str) -> AbstractContextManager[object]:
    """Hold an inter-process lock, which the operating system releases if this process dies."""
    path.parent.mkdir(parents=True, exist_ok=True)
    lock = FileLock(path)
    try:
        return lock.acquire(timeout=0)
    except Timeout:
        logger.info("waiting for another process to download %s", title)
        return lock.acquire()


def _is_intact_archive(path: Path) -> bool:
    """Check the CRCs of a file written by `torch.save`."""
    try:
        with zipfile.ZipFile(path) as archive:
            return archive.testzip() is None
    except Exception:  # corrupt headers raise many different types
        return False
