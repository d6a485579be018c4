"""Identify a fit by its inputs, and find out from its files how far it has come.

The checkpoint holds the first window. Each of the others has a file of the same format in the
folder `RunPaths.windows`, so that they can be trained in any order. All of these files are
untrusted.
"""

from collections.abc import Iterator
from functools import partial
from itertools import islice, pairwise, takewhile
from pathlib import Path
from typing import Any

import torch

from omni.config import Config
from omni.config.merging import to_dict
from omni.errors import DamagedError
from omni.field.checkpoint import load_checkpoint, load_field, reject_inconsistent
from omni.field.model.field import Field
from omni.field.motion import MotionField
from omni.runtime.hashing import digest
from omni.storage.layout import RunPaths
from omni.storage.store import Store

__all__ = [
    "FIT_SETTINGS",
    "fit_key",
    "has_same_frames",
    "list_input_keys",
    "load_windows",
    "read_fit_progress",
    "read_window",
    "read_windows",
    "warm_start_path",
    "window_path",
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
    return digest(settings, config.flow.cycle_threshold, list_input_keys(store, config), imported)


def list_input_keys(store: Store, config: Config) -> list[str]:
    """List the keys of the preprocessing stages on which the long tracks and the fit depend."""
    names = ["evidence", "chained", "descriptors"]
    names += ["objects", "cutouts"] if config.objects.cutouts else []
    stages = store.manifest["stages"]
    return [stages[name]["key"] for name in names if name in stages]


def has_same_frames(state: dict[str, Any], store: Store) -> bool:
    """Return False if a checkpoint was fitted to different frames than the store's."""
    return state["frames_key"] == store.manifest["stages"]["frames"]["key"]


def window_path(checkpoint: Path, index: int) -> Path:
    """Return the file of a window."""
    return RunPaths(checkpoint.parent).windows / f"{index:04d}.pt" if index else checkpoint


def warm_start_path(path: Path) -> Path:
    """Return the file that holds the warm start of a window until its own file `path` exists."""
    return path.with_suffix(".warm.pt")


def read_window(path: Path, key: str, index: int) -> dict[str, Any] | None:
    """Load a training state if it is intact, has the fit key `key`, and is of window `index`."""
    try:
        state = load_checkpoint(path) if path.is_file() else {}
    except DamagedError:
        return None
    return state if state and state["key"] == key and state["window"] == index else None


def read_windows(
    checkpoint: Path, key: str, first: dict[str, Any] | None = None
) -> Iterator[dict[str, Any] | None]:
    """Yield `read_window` of each window; without a usable first one, the others are unknown.

    `first` is the content of the checkpoint, if it has already been read.
    """
    first = first or read_window(checkpoint, key, 0)
    yield first
    for index in range(1, len(first["windows"]) if first else 0):
        yield read_window(window_path(checkpoint, index), key, index)


def read_fit_progress(
    checkpoint: Path, store: Store, config: Config, imported: str = ""
) -> tuple[int, bool]:
    """Return the step of a fit, counted over all windows, and whether the fit is finished.

    The result is (0, False) if the checkpoint is missing, is damaged, or belongs to different
    inputs or settings.
    """
    step, finished = 0, True
    for state in read_windows(checkpoint, fit_key(store, config, imported)):
        step += state["step"] if state else 0
        finished = finished and state is not None and state["finished"]
    return step, finished


def load_windows(
    checkpoint: Path, state: dict[str, Any], store: Store, device: torch.device
) -> tuple[MotionField, Config, int, bool]:
    """Open the windows that have been saved so far, up to the first missing or damaged one.

    Args:
        checkpoint: Checkpoint file.
        state: Result of `load_checkpoint(checkpoint)`.
        store: Preprocessed video.
        device: Device of the field.

    Returns:
        The field, the settings it was trained with, the step counted over all windows, and whether
        all of them are finished.

    Raises:
        OmniError: The checkpoint is inconsistent, or does not match the video.
    """
    spans = [range(start, stop) for start, stop in state["windows"]]
    with reject_inconsistent(checkpoint):
        ordered = all(a.start < b.start for a, b in pairwise(spans))
        inside = all(span and span.stop <= store.num_frames for span in spans)
        if state["window"] or not (spans and ordered and inside):
            raise ValueError("the windows do not match the video")
    size, key = store.size, state["key"]
    field, config, step = load_field(checkpoint, len(spans[0]), size, device, state)
    later = takewhile(bool, islice(read_windows(checkpoint, key, state), 1, None))
    progress = [(step, state["finished"]), *((s["step"], s["finished"]) for s in later if s)]
    steps, finished = zip(*progress, strict=True)
    load = partial(_load_window, checkpoint.absolute(), key, spans, field, device)
    motion = MotionField(store, spans[: len(steps)], load, device)
    return motion, config, sum(steps), len(steps) == len(spans) and all(finished)


def _load_window(
    checkpoint: Path, key: str, spans: list[range], first: Field, device: torch.device, index: int
) -> Field:
    if index == 0:
        return first
    path = window_path(checkpoint, index)
    if saved := read_window(path, key, index):
        return load_field(path, len(spans[index]), first.size, device, saved)[0]
    raise DamagedError(f"{path} is missing, damaged or from another fit: run `omni fit` again")
