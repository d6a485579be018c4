"""Locate and read pretrained weights, downloading them from their publishers on first use."""

import errno
import logging
import os
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import TYPE_CHECKING
from urllib.parse import urlsplit

from omni.errors import OmniError, short_reason
from omni.preprocess.pretrained.sources import (
    CodeSource,
    HubSource,
    UrlSource,
    download_once,
    hash_file,
)
from omni.preprocess.pretrained.transfer import BusyHostError, HostError
from omni.runtime.forking import ForkSafeLock

if TYPE_CHECKING:  # torch takes seconds to import, and DIS does not need it
    from torch import Tensor

__all__ = [
    "PUBLISHED",
    "Published",
    "Weights",
    "cached_weights",
    "wrap_load_errors",
    "find_code",
    "find_weights",
    "optional_weights",
    "published_name",
    "read_weights",
    "retry_downloads",
]

logger = logging.getLogger(__name__)

_CACHE_ERRNOS = (errno.EACCES, errno.EROFS, errno.ENOSPC, errno.EDQUOT, errno.ENOTDIR, errno.EEXIST)
"""Errors caused by the cache folder rather than by the connection."""

_unavailable: set[str] = set()
"""Networks whose optional download has failed since `retry_downloads`."""


@dataclass(frozen=True)
class Weights:
    """A weights file.

    Attributes:
        path: Path of the .safetensors or .pth file.
        network: Architecture, a key of `PUBLISHED`.
        origin: `given` for a file that the user supplied, or `cache` for a download.
    """

    path: Path
    network: str
    origin: str

    @property
    def name(self) -> str:
        """Identifier made of the architecture and a hash of the file.

        Raises:
            OmniError: The file does not exist.
        """
        return f"{self.network}-{hash_file(_require_file(str(self.path)))}"


@dataclass(frozen=True)
class Published:
    """Publicly available pretrained weights.

    Attributes:
        purpose: Task that the network is used for.
        license: License of the weights.
        size_mb: Download size in megabytes.
        source: Download location and checksum.
        fallback: Effect of running without the weights, for the warning of `optional_weights`.
        setting: Setting that accepts a local file instead, if any.
        code: The authors' code of the network, if no library that omni depends on has it.
    """

    purpose: str
    license: str
    size_mb: int
    source: HubSource | UrlSource
    fallback: str = ""
    setting: str = ""
    code: CodeSource | None = None


def _require_file(path: str) -> Path:
    if not Path(path).is_file():
        raise OmniError(f"{path} is not a file: specify a .safetensors or .pth weights file")
    return Path(path)


def read_weights(path: Path) -> dict[str, Tensor]:
    """Read a state dict from a .safetensors or .pth file without executing code from it.

    Raises:
        Exception: The file is corrupt. The type varies, so use `wrap_load_errors`.
    """
    if path.suffix == ".safetensors":
        from safetensors.torch import load_file

        return load_file(path)
    import torch

    state = torch.load(path, map_location="cpu", weights_only=True)
    return {name.removeprefix("module."): value for name, value in state.items()}


_loading_lock = ForkSafeLock()


@contextmanager
def wrap_load_errors(path: Path, kind: str, remedy: str) -> Iterator[None]:
    """Convert any error raised while loading a network into an `OmniError`.

    Threads take turns in the block, because transformers changes global state meanwhile.

    Args:
        path: Weights file being loaded.
        kind: Name of the expected network, for the message.
        remedy: Complete advice that ends the message.

    Raises:
        OmniError: The file is corrupt or belongs to another network.
    """
    try:
        with _loading_lock:
            yield
    except Exception as error:  # corrupt files raise many different types
        reason = short_reason(error)
        if "weights_only" in str(error):  # do not repeat torch's advice to disable safe loading
            reason = "not a checkpoint of plain tensors"
        raise OmniError(f"{path} does not hold {kind} weights ({reason}): {remedy}") from None


def find_weights(network: str, path: str = "") -> Weights:
    """Return weights that the user explicitly requested, downloading them if necessary.

    Args:
        network: A key of `PUBLISHED`.
        path: A .pth or .safetensors file to use instead of the published weights. It is not opened.

    Raises:
        OmniError: `path` does not exist, or the download failed.
    """
    if path:
        return Weights(_require_file(path), network, "given")
    source = PUBLISHED[network].source
    return cached_weights(network) or Weights(_download(network, source), network, "cache")


def find_code(network: str) -> Path | None:
    """Return the archive of `Published.code`, if there is one, downloading it if necessary.

    Raises:
        OmniError: The download failed.
    """
    if (code := PUBLISHED[network].code) is None:
        return None
    return code.find() or _download(network, code)


def optional_weights(network: str) -> Weights | None:
    """Return weights for an `auto` setting, downloading them if necessary.

    If the download fails, log a warning and return None. Until `retry_downloads`, later calls only
    check the cache, so they neither wait nor warn again.

    Args:
        network: A key of `PUBLISHED`.
    """
    if network in _unavailable:
        return cached_weights(network)
    try:
        return find_weights(network)
    except OmniError as error:
        _unavailable.add(network)
        # A handler that keeps the record must not keep the traceback and its callers' mapped files.
        logger.warning("%s. Continuing without: %s.", str(error), PUBLISHED[network].fallback)
        return None


def retry_downloads() -> None:
    """Forget which downloads have failed, so that a new command tries them again."""
    _unavailable.clear()


def cached_weights(network: str) -> Weights | None:
    """Return cached weights, or None if they are missing, corrupt or unreadable; never download."""
    try:
        path = PUBLISHED[network].source.find()
    except OSError:
        return None
    return None if path is None else Weights(path, network, "cache")


def published_name(network: str) -> str:
    """Return `Weights.name` of the published weights, to recognize results without the file."""
    return f"{network}-{PUBLISHED[network].source.digest}"


def _download(network: str, source: HubSource | UrlSource) -> Path:
    """Download a part of a network, and convert any failure into an `OmniError` with a remedy."""
    published = PUBLISHED[network]
    part = "code" if source is published.code else "weights"
    title = f"{network} {part}"
    if part == "weights" and published.size_mb:
        title += f" ({published.size_mb} MB)"
    try:
        return download_once(source, title)
    except Exception as error:  # invalid proxy or certificate settings can raise any type
        reason = short_reason(error)
        if isinstance(error, OSError) and error.errno in _CACHE_ERRNOS:
            remedy = f"set {source.cache_variable} to a writable folder with free space"
        elif isinstance(error, BusyHostError):
            remedy = f"try again later, with the same command or `omni weights get {network}`"
        else:
            host = error.host if isinstance(error, HostError) else urlsplit(source.url).hostname
            remedy = f"run `omni weights get {network}` with access to {host}"
        if published.setting:
            remedy += f", or set {published.setting} to a local file"
        raise OmniError(f"{network} {part} could not be downloaded ({reason}): {remedy}") from None


def _define_dinov2(size_mb: int, source: HubSource) -> Published:
    purpose = "re-detection of lost points"
    fallback = "lost points will rarely be re-detected"
    return Published(purpose, "Apache-2.0", size_mb, source, fallback, "descriptors.weights")


def _define_raft(size_mb: int, url: str) -> Published:
    purpose = "optical flow"
    fallback = "optical flow will be computed by DIS on the CPU"
    source = UrlSource(url, digest=url.removesuffix(".pth").rpartition("-")[2])
    return Published(purpose, "BSD-3-Clause", size_mb, source, fallback, "flow.weights")


def _define_tapir(size_mb: int, name: str, digest: str) -> Published:
    source = UrlSource(f"https://storage.googleapis.com/dm-tapnet/{name}", digest)
    code = CodeSource(
        "https://github.com/google-deepmind/tapnet/archive/"
        "c2cbab81cc06092b5f05bfe2da7bfec54e2079c9.zip",
        "12e5517e73eb4b1843dd5bc1ca96f19fbd69c912d58d0de706fa445655e88648",
        "tapnet",
    )
    return Published("point tracking", "Apache-2.0", size_mb, source, code=code)


PUBLISHED: dict[str, Published] = {
    "dinov2": _define_dinov2(
        88,
        HubSource("facebook/dinov2-small", "ed25f3a31f01632728cabb09d1542f84ab7b0056", "ae1e99fc"),
    ),
    "dinov2-base": _define_dinov2(
        346,
        HubSource("facebook/dinov2-base", "f9e44c814b77203eaa57a6bdbbd535f21ede1415", "d73036b5"),
    ),
    "resnet18": Published(
        "re-detection of lost points",
        "Apache-2.0",
        47,
        HubSource("timm/resnet18.a1_in1k", "491b427b45c94c7fb0e78b5474cc919aff584bbf", "80c49dee"),
        "lost points will rarely be re-detected",
    ),
    "raft-large": _define_raft(
        21, "https://download.pytorch.org/models/raft_large_C_T_SKHT_V2-ff5fadd5.pth"
    ),
    "raft-small": _define_raft(
        4, "https://download.pytorch.org/models/raft_small_C_T_V2-01064c6d.pth"
    ),
    "sam2": Published(
        "object segmentation",
        "Apache-2.0",
        156,
        HubSource(
            "facebook/sam2.1-hiera-tiny", "de431c4043854a71d8101e17995dfe596bf101a5", "48c14467"
        ),
        "moving objects will not be found, and masks will be propagated by optical flow",
    ),
    "bootstapir": _define_tapir(219, "bootstap/bootstapir_checkpoint_v2.pt", "8493c7a6"),
    "tapir": _define_tapir(124, "tapir_checkpoint_panning.pt", "628611c6"),
    "cotracker3": Published(
        "point tracking",
        "CC-BY-NC-4.0",
        102,
        UrlSource(  # not a `HubSource`, to share the file with the authors' torch.hub entry
            os.environ.get("HF_ENDPOINT", "https://huggingface.co").rstrip("/")
            + "/facebook/cotracker3/resolve/bf55ea50d4390e1820a267f131cd6587240fb2c5"
            + "/scaled_offline.pth",
            "2670d456",
        ),
        code=CodeSource(
            "https://github.com/facebookresearch/co-tracker/archive/"
            "82e02e8029753ad4ef13cf06be7f4fc5facdda4d.zip",
            "a38c012b29746c7338d4916a6eeede44221ee2c7f4349c51813d8636cb8fae7a",
            "cotracker",
        ),
    ),
}
