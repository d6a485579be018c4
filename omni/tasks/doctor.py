"""Whether a run folder is sound, and videos can be written and read."""

from collections.abc import Iterator
from pathlib import Path

import torch

from omni.field.checkpoint import load_checkpoint
from omni.io.video.writing import check_codecs
from omni.runtime.diagnostics import Finding, run_check
from omni.storage.layout import RunPaths
from omni.storage.store import Store

__all__ = ["diagnose_pipeline"]


def diagnose_pipeline(run: Path | None = None) -> Iterator[Finding]:
    """Findings on what needs torch: codecs and, where given, a run folder.

    `omni.runtime.diagnostics.examine_machine` comes before: it finds out whether torch can be used.
    """
    repair = "pip install --force-reinstall av, and see that the disk is not full"
    yield run_check("H.264 is written and read back", check_codecs, repair)
    flow = ["raft-large"] if torch.cuda.is_available() else []
    yield from map(_check_weights, ["dinov2", "sam2", *flow])  # those that `auto` settings use
    if run is None:
        return
    complete = "is complete, every checksum matches"
    yield run_check(f"store of {run} {complete}", lambda: Store.open(run))
    checkpoint = RunPaths(run).checkpoint
    if checkpoint.exists():
        yield run_check(f"checkpoint of {run} {complete}", lambda: load_checkpoint(checkpoint))
    else:
        yield Finding("note", f"{run} is not fitted yet", "omni optimize or omni fit does that")
    if RunPaths(run).lock.exists():
        advice = "a process works there, or was killed: see the file"
        yield Finding("note", f"{run / 'lock'} exists", advice)


def _check_weights(network: str) -> Finding:
    """Report whether intact weights are cached, without downloading them."""
    from omni.pretrained.weights import PUBLISHED, cached_weights

    published = PUBLISHED[network]
    subject = f"{network} weights ({published.purpose})"
    if cached_weights(network):
        return Finding("ok", f"{subject} are cached")
    advice = (
        f"they are downloaded on first use ({published.size_mb} MB); "
        f"to work offline, run `omni weights get {network}` beforehand"
    )
    return Finding("note", f"{subject} are not cached", advice)
