"""Check the video codecs, the pretrained weights and a run folder."""

from collections.abc import Iterator
from pathlib import Path

import torch

from omni.cli.doctor.findings import Finding, run_check
from omni.errors import DamagedError
from omni.field.checkpoint import load_checkpoint
from omni.field.loading import read_windows, window_path
from omni.io.video.writing import check_codecs
from omni.storage.layout import RunPaths
from omni.storage.lock import is_locked
from omni.storage.store import Store

__all__ = ["diagnose_pipeline"]


def diagnose_pipeline(run: Path | None = None) -> Iterator[Finding]:
    """Check the codecs, the cached weights and, if given, the integrity of a run folder.

    This module imports torch, so run the checks of `omni.cli.doctor.machine` first.
    """
    repair = "pip install --force-reinstall av, and check the free disk space"
    yield run_check("H.264 encoding and decoding", check_codecs, repair)
    networks = ["dinov2", "resnet18", "sam2"]
    if torch.cuda.is_available():
        networks.append("raft-large")
    yield from map(_check_weights, networks)  # used by the `auto` settings
    if run is None:
        return
    complete = "is complete, every checksum matches"
    yield run_check(f"store of {run} {complete}", lambda: _check_store(run))
    checkpoint = RunPaths(run).checkpoint
    if checkpoint.exists():
        yield run_check(f"checkpoint of {run} {complete}", lambda: _check_fit(checkpoint))
    else:
        yield Finding("note", f"{run} is not fitted yet", "run `omni optimize` or `omni fit`")
    if is_locked(run):
        yield Finding("note", f"{run} is in use by another process", "check again when it ends")


def _check_store(run: Path) -> None:
    for span in Store.open(run).spans.values():
        span.check()


def _check_fit(checkpoint: Path) -> None:
    """Raise `OmniError` unless the files of all windows of a fit are intact."""
    first = load_checkpoint(checkpoint)
    for index, state in enumerate(read_windows(checkpoint, first)):
        if state is None:
            path = window_path(checkpoint, index)
            raise DamagedError(
                f"{path} is missing, damaged or from another fit: run `omni fit` again"
            )


def _check_weights(network: str) -> Finding:
    """Report whether intact weights are cached, without downloading them."""
    from omni.preprocess.pretrained.weights import PUBLISHED, cached_weights

    published = PUBLISHED[network]
    subject = f"{network} weights ({published.purpose})"
    if cached_weights(network):
        return Finding("ok", f"{subject} are cached")
    advice = (
        f"they are downloaded on first use ({published.size_mb} MB); "
        f"to work offline, run `omni weights get {network}` beforehand"
    )
    return Finding("note", f"{subject} are not cached", advice)
