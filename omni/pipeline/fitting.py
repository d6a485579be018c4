"""Train the fields of a video's windows one after another, each on its own long tracks."""

import logging
from collections.abc import Iterator, Sequence
from pathlib import Path

import torch

from omni.config import Config
from omni.field.progress import archive_path, fit_key, is_archived, read_window
from omni.field.trainer import Trainer
from omni.field.windows import plan_windows
from omni.io.tracks.api import Tracks
from omni.pipeline.state import hash_supervision
from omni.runtime.files import make_folder, remove, write_atomic
from omni.storage.layout import RunPaths
from omni.storage.store import Store
from omni.storage.window import select_window
from omni.tracking.corrections import Edit
from omni.tracking.supervision import build_supervision

__all__ = ["make_trainers"]

log = logging.getLogger(__name__)


def make_trainers(
    store: Store,
    config: Config,
    checkpoint: Path,
    device: torch.device,
    matches: Tracks | None = None,
    pins: Sequence[Edit] = (),
    pinned: Tracks | None = None,
) -> Iterator[Trainer]:
    """Yield a trainer for each window that is not archived yet. Run each before taking the next.

    Args:
        store: Preprocessed data of the run.
        config: Settings of the fit.
        checkpoint: File to resume from and save to.
        device: Device to train on.
        matches: Tracks imported from another tracker.
        pins: Manual pins, which become part of the checkpoint's identity.
        pinned: Corrected tracks that pass through `pins`.

    Raises:
        OmniError: A finished window cannot be archived.
    """
    imported, windows = hash_supervision(matches, pins), plan_windows(store, config)
    key, folder = fit_key(store, config, imported), RunPaths(checkpoint.parent).windows
    if not checkpoint.exists():  # deleting the checkpoint asks for a new fit
        remove(folder)
    for index, span in enumerate(windows):
        archive, is_last = archive_path(checkpoint, index), span == windows[-1]
        if not is_last and is_archived(checkpoint, key, index):
            continue
        _switch_window(checkpoint, key, index)
        if len(windows) > 1:
            first, last = store.timeline.numbers[[span[0], span[-1]]]
            log.info("window %d of %d: frames %g to %g", index + 1, len(windows), first, last)
        window = select_window(store, span)
        supervision = build_supervision(window, config, device, matches, pinned)
        yield Trainer(window, config, checkpoint, device, supervision, imported, windows)
        store.release()
        if not is_last:
            make_folder(folder)
            write_atomic(archive, checkpoint.read_bytes())
    for index in range(len(windows) - 1, len(list(folder.glob("*.pt")))):  # from an earlier fit
        remove(archive_path(checkpoint, index))


def _switch_window(checkpoint: Path, key: str, index: int) -> None:
    """Set a later window aside while a damaged one is fitted again, and bring it back afterward."""
    state, archive = read_window(checkpoint, key), archive_path(checkpoint, index)
    if state is None or state["window"] == index:
        return
    if state["window"] > index:
        make_folder(archive.parent)
        write_atomic(archive_path(checkpoint, state["window"]), checkpoint.read_bytes())
    if read_window(archive, key, index):
        write_atomic(checkpoint, archive.read_bytes())
