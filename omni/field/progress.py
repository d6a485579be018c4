"""Identify a fit by its inputs, and find out from its files how far it has come.

The checkpoint holds the window that was trained last. The windows before it are archived in the
folder `RunPaths.windows`. All of these files are untrusted.
"""

from contextlib import suppress
from itertools import chain, pairwise
from pathlib import Path
from typing import Any

import torch

from omni.config import Config
from omni.config.merging import to_dict
from omni.errors import DamagedError
from omni.field.checkpoint import is_count, load_checkpoint, load_field
from omni.field.held_out import METRIC_NAMES
from omni.field.model.field import Field
from omni.field.motion import MotionField
from omni.runtime.hashing import digest
from omni.storage.layout import RunPaths
from omni.storage.store import Store

__all__ = [
    "FIT_SETTINGS",
    "archive_path",
    "fit_key",
    "has_same_frames",
    "is_archived",
    "load_windows",
    "read_fit_progress",
    "read_held_out_errors",
    "read_window",
]

FIT_SETTINGS = ("seed", "model", "sampling", "loss", "optim")
"""Settings that affect a fit other than through the store."""


def fit_key(store: Store, config: Config, imported: str = "") -> str:
    """Hash the inputs and settings that determine the result of a fit.

    Args:
        store: Finished preprocessing.
        config: Settings of the run.
        imported: Hash of imported tracks and pins that supervise the fit; empty if there are none.
    """
    settings = {k: v for k, v in to_dict(config).items() if k in FIT_SETTINGS}
    del settings["optim"]["checkpoint_seconds"]
    names = ["evidence", "chained", "descriptors"]
    names += ["objects", "cutouts"] if config.objects.cutouts else []
    stages = store.manifest["stages"]
    supervision = [stages[name]["key"] for name in names if name in stages]
    return digest(settings, config.flow.cycle_threshold, supervision, imported)


def has_same_frames(state: dict[str, Any], store: Store) -> bool:
    """Return False if a checkpoint was fitted to different frames than the store's."""
    key = state.get("frames_key")
    return not isinstance(key, str) or key == store.manifest["stages"]["frames"]["key"]


def archive_path(checkpoint: Path, index: int) -> Path:
    """Return the file of a finished window that is not the last one."""
    return RunPaths(checkpoint.parent).windows / f"{index:04d}.pt"


def read_window(path: Path, key: str, index: int | None = None) -> dict[str, Any] | None:
    """Load a training state if it is intact, has the fit key `key`, and is of window `index`."""
    try:
        state = load_checkpoint(path) if path.is_file() else {}
    except DamagedError:
        return None
    types = {"key": str, "finished": bool, "windows": list}
    valid = all(type(state.get(name)) is kind for name, kind in types.items())
    valid = valid and is_count(state.get("step")) and is_count(state.get("window"))
    return state if valid and state["key"] == key and index in (None, state["window"]) else None


def is_archived(checkpoint: Path, key: str, index: int) -> bool:
    """Return whether the archive of window `index` holds a finished part of the fit `key`."""
    state = read_window(archive_path(checkpoint, index), key, index)
    return state is not None and state["finished"]


def read_fit_progress(
    checkpoint: Path, store: Store, config: Config, imported: str = ""
) -> tuple[int, bool]:
    """Return the step of a fit, counted over all windows, and whether the fit is finished.

    The result is (0, False) if the checkpoint is missing, is damaged, or belongs to different
    inputs or settings.
    """
    key = fit_key(store, config, imported)
    if (state := read_window(checkpoint, key)) is None:
        return 0, False
    index = state["window"]
    archived = (is_archived(checkpoint, key, k) for k in range(index))
    finished = state["finished"] and index == len(state["windows"]) - 1 and all(archived)
    return index * config.optim.steps + state["step"], finished


def read_held_out_errors(checkpoint: Path, key: str) -> list[dict[str, float]]:
    """Return the last evaluation of each window that has one, with the index as `window`."""
    last, errors = read_window(checkpoint, key), list[dict[str, float]]()
    if last is None:
        return errors
    archives = (read_window(archive_path(checkpoint, k), key, k) for k in range(last["window"]))
    for state in filter(None, chain(archives, [last])):
        with suppress(KeyError, IndexError, TypeError, ValueError):  # the files are untrusted
            result = {name: float(state["history"][-1][name]) for name in METRIC_NAMES}
            errors.append({"window": state["window"], **result})
    return errors


def load_windows(
    checkpoint: Path, state: dict[str, Any], store: Store, device: torch.device
) -> tuple[MotionField, Config, int]:
    """Open the windows that have been trained so far.

    Args:
        checkpoint: Checkpoint file.
        state: Result of `load_checkpoint(checkpoint)`.
        store: Preprocessed video.
        device: Device of the field.

    Returns:
        The field, the settings it was trained with, and the step counted over all windows.

    Raises:
        OmniError: The checkpoint is inconsistent, or does not match the video.
    """
    try:
        count = state["window"] + 1 if is_count(state["window"]) else 0
        spans = [range(start, stop) for start, stop in state["windows"][:count]]
    except (KeyError, TypeError, ValueError, IndexError):
        spans = []
    ordered = all(a.start < b.start for a, b in pairwise(spans))
    if not (spans and ordered and all(0 <= s.start < s.stop <= store.num_frames for s in spans)):
        raise DamagedError(f"{checkpoint} is inconsistent: delete it and run `omni fit` again")
    size, last, key = store.size, len(spans) - 1, str(state.get("key"))
    field, config, step = load_field(checkpoint, len(spans[last]), size, device, state)

    def load(index: int) -> Field:
        if index == last:
            return field
        path = archive_path(checkpoint, index)
        if saved := read_window(path, key, index):
            return load_field(path, len(spans[index]), size, device, saved)[0]
        raise DamagedError(f"{path} is missing, damaged or from another fit: run `omni fit` again")

    return MotionField(store, spans, load, device), config, last * config.optim.steps + step
